"""The table of the formats in which a webhook can receive alerts."""

import json
import re
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import asdict, dataclass
from http import HTTPStatus
from typing import Final
from urllib.parse import quote, urlsplit

from swarmd.rules.settings.cluster_settings import AlertFormat
from workers.manager.reports.alerts import alertmanager
from workers.manager.reports.alerts.notices import Notice
from workers.manager.reports.alerts.targets import Message

# Discord accepts 2,000 characters, and ntfy 4,096 bytes. A character has up to four bytes.
_MAX_TEXT_CHARS: Final = 990
_LINE_BYTES: Final = 3  # two backticks and a line break
_MISMATCH_STATUSES: Final = frozenset(
    {
        HTTPStatus.BAD_REQUEST,
        HTTPStatus.NOT_FOUND,
        HTTPStatus.METHOD_NOT_ALLOWED,
        HTTPStatus.UNSUPPORTED_MEDIA_TYPE,
        HTTPStatus.UNPROCESSABLE_ENTITY,
    }
)


@dataclass(frozen=True, slots=True)
class Format:
    """A request format. The patterns are searched in a URL's host name and path."""

    encode: Callable[[Sequence[Notice], float], Message]
    """Returns the request for a result of `batch` at the given Unix time."""
    known_urls: str = ""
    """Matches the URLs that are known to need this format."""
    required_path: tuple[str, str] | None = None
    """A pattern that the receiver's URLs always match, and its description."""
    batch_bytes: int = 0
    """The size up to which the texts of waiting alerts are joined into one message."""
    burst: int = 1
    refill_seconds: float = 0.0
    """The receiver accepts `burst` requests at once, and then one in each of these periods."""

    def batch(self, waiting: Iterable[Notice]) -> list[Notice]:
        """Return the first notice, and the following ones that fit in its message."""
        batch: list[Notice] = []
        size = 0
        for notice in waiting:
            size += len(notice.text.encode()) + _LINE_BYTES
            if batch and size > self.batch_bytes:
                break
            batch.append(notice)
        return batch


def _json(batch: Sequence[Notice], _now: float) -> Message:
    (values,) = map(asdict, batch)
    del values["topic"], values["replaced_severity"]
    environment = {f"SWARMD_ALERT_{name.upper()}": str(value) for name, value in values.items()}
    return Message(json.dumps(values).encode() + b"\n", environment)


def _slack(batch: Sequence[Notice], _now: float) -> Message:
    # Google Chat rejects any other field, including Slack's switch for markup.
    return Message(json.dumps({"text": _code_spans(batch)}).encode())


def _discord(batch: Sequence[Notice], _now: float) -> Message:
    body = {"content": _code_spans(batch), "allowed_mentions": {"parse": []}}
    return Message(json.dumps(body).encode())


def _ntfy(batch: Sequence[Notice], _now: float) -> Message:
    title = (
        quote(batch[0].event.replace("node.", "server."))
        if len(batch) == 1
        else f"{len(batch)} alerts"
    )
    headers = {
        "Content-Type": "text/plain; charset=utf-8",
        "X-Title": f"swarmd: {title}",
        "X-Tags": "white_check_mark" if all(item.is_resolved for item in batch) else "warning",
    }
    text = "\n".join(notice.text[:_MAX_TEXT_CHARS] for notice in batch)
    return Message(text.encode(), headers=headers)


def _code_spans(batch: Sequence[Notice]) -> str:
    """Quote the texts so that chat services show characters such as `*` and `_` unchanged."""
    return "\n".join("`" + item.text[:_MAX_TEXT_CHARS].replace("`", "'") + "`" for item in batch)


FORMATS: Final[Mapping[AlertFormat, Format]] = {
    AlertFormat.JSON: Format(_json),
    # Slack and Google Chat allow one message a second.
    AlertFormat.SLACK: Format(
        _slack,
        r"^(hooks\.slack\.com|chat\.googleapis\.com)/|/webhooks/\d+/[^/]+/slack$",
        batch_bytes=4000,
        refill_seconds=1.0,
    ),
    # Discord has no fixed limit, but sends the current one in each response.
    AlertFormat.DISCORD: Format(_discord, r"/api(/v\d+)?/webhooks/\d+/[^/]+$", batch_bytes=2000),
    # ntfy.sh allows 60 requests at once, and 250 messages a day. These values give 240.
    AlertFormat.NTFY: Format(
        _ntfy,
        r"^ntfy\.sh/",
        ("/.", "the name of a topic"),
        batch_bytes=4000,
        burst=60,
        refill_seconds=480.0,
    ),
    AlertFormat.ALERTMANAGER: Format(
        alertmanager.encode, r"/api/v[12]/alerts$", (r"/api/v2/alerts$", "/api/v2/alerts")
    ),
}


def advice(url: str, used: AlertFormat, status: int) -> str:
    """Return the fix for a refusal if the URL and the format do not match, or an empty string."""
    if status not in _MISMATCH_STATUSES:
        return ""
    parts = urlsplit(url)
    address = f"{parts.hostname}{parts.path.rstrip('/')}"
    for name, entry in FORMATS.items():
        if name != used and entry.known_urls and re.search(entry.known_urls, address):
            return f"for this URL, run `swarmctl cluster update --alert-format {name}`"
    required = FORMATS[used].required_path
    if required and not re.search(required[0], address):
        return f"with --alert-format {used}, the URL must end in {required[1]}"
    return ""
