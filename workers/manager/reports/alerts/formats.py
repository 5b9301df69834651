"""The table of the formats in which a webhook can receive alerts."""

import json
import re
from collections.abc import Callable, Mapping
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

    encode: Callable[[Notice, float], Message]
    """Returns the request for a notice at the given Unix time."""
    known_urls: str = ""
    """Matches the URLs that are known to need this format."""
    required_path: tuple[str, str] | None = None
    """A pattern that the receiver's URLs always match, and its description."""


def _json(notice: Notice, _now: float) -> Message:
    values = asdict(notice)
    del values["topic"], values["replaced_severity"]
    environment = {f"SWARMD_ALERT_{name.upper()}": str(value) for name, value in values.items()}
    return Message(json.dumps(values).encode() + b"\n", environment)


def _slack(notice: Notice, _now: float) -> Message:
    # Google Chat rejects any other field, including Slack's switch for markup.
    return Message(json.dumps({"text": _code_span(notice.text)}).encode())


def _discord(notice: Notice, _now: float) -> Message:
    body = {"content": _code_span(notice.text), "allowed_mentions": {"parse": []}}
    return Message(json.dumps(body).encode())


def _ntfy(notice: Notice, _now: float) -> Message:
    headers = {
        "Content-Type": "text/plain; charset=utf-8",
        "X-Title": f"swarmd: {quote(notice.event)}",
        "X-Tags": "white_check_mark" if notice.is_resolved else "warning",
    }
    return Message(notice.text[:_MAX_TEXT_CHARS].encode(), headers=headers)


def _alertmanager(notice: Notice, now: float) -> Message:
    return alertmanager.encode([notice], now)


def _code_span(text: str) -> str:
    """Quote text so that chat services show characters such as `*` and `_` unchanged."""
    return "`" + text[:_MAX_TEXT_CHARS].replace("`", "'") + "`"


FORMATS: Final[Mapping[AlertFormat, Format]] = {
    AlertFormat.JSON: Format(_json),
    AlertFormat.SLACK: Format(
        _slack, r"^(hooks\.slack\.com|chat\.googleapis\.com)/|/webhooks/\d+/[^/]+/slack$"
    ),
    AlertFormat.DISCORD: Format(_discord, r"/api(/v\d+)?/webhooks/\d+/[^/]+$"),
    AlertFormat.NTFY: Format(_ntfy, r"^ntfy\.sh/", ("/.", "the name of a topic")),
    AlertFormat.ALERTMANAGER: Format(
        _alertmanager, r"/api/v[12]/alerts$", (r"/api/v2/alerts$", "/api/v2/alerts")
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
