"""Cluster settings: the settings that swarmd adds to SwarmKit's cluster spec.

They are stored as separate objects, because `docker swarm update` replaces the whole spec and every
node can read it. `ClusterSettings` is the table of all settings. A field named `alert_webhook`
defines `swarmctl cluster update --alert-webhook`, its validation and its line in `cluster inspect`.
"""

# ruff: noqa: RUF009 - _setting() returns a dataclasses.field()

from collections.abc import Callable, Mapping
from dataclasses import dataclass, field, fields
from enum import StrEnum
from typing import Any, Final
from urllib.parse import urlsplit

from swarmd.errors import InvalidArgumentError
from swarmd.rules.releases.revisions import RETAINED
from swarmd.rules.settings import option_types
from swarmd.rules.settings.option_types import OptionType

MAX_VALUE_CHARS: Final = 4096
_MAX_QUOTED_CHARS: Final = 200
_MAX_REVISIONS: Final = 50


class AlertFormat(StrEnum):
    """The request that a webhook receives."""

    JSON = "json"
    SLACK = "slack"
    DISCORD = "discord"
    NTFY = "ntfy"
    ALERTMANAGER = "alertmanager"


def _parse_enabled(text: str) -> bool:
    if text not in ("enabled", "disabled"):
        raise ValueError("must be enabled or disabled")
    return text == "enabled"


def _parse_percent(text: str) -> int:
    return option_types.integer(1, 100).parse(text.removesuffix("%"))


def _parse_url(text: str) -> str:
    try:
        url = urlsplit(text)
        is_valid = url.scheme in ("http", "https") and bool(url.hostname) and url.port != 0
        (url.hostname or "").encode("idna")
    except ValueError:  # The message may quote a password.
        is_valid = False
    if not (is_valid and text.isascii() and text.isprintable() and " " not in text):
        raise ValueError("must be an http:// or https:// URL, with special characters encoded")
    return text


def redact_url(text: str) -> str:
    """Return only the scheme, host and port. Many webhooks have a token in the path or query."""
    url = urlsplit(text)
    credentials, _, host = url.netloc.rpartition("@")
    path = "/***" if url.path.strip("/") or url.query else ""
    return f"{url.scheme}://{'***@' if credentials else ''}{host}{path}"


@dataclass(frozen=True, slots=True, eq=False)
class Definition:
    """The definition of one setting."""

    name: str
    type: OptionType[Any]
    help: str
    default: str = ""
    if_invalid: Any = None
    """Replaces an invalid stored value, if the default would be unsafe."""
    redact: Callable[[str], str] | None = None
    """Removes the credentials from a valid value."""

    @property
    def flag(self) -> str:
        return "--" + self.name.replace("_", "-")

    def parse(self, text: str) -> Any:
        """Return the typed value, or the default for empty text. Raise InvalidArgumentError."""
        text = text.strip() or self.default
        if len(text) > MAX_VALUE_CHARS or "\0" in text:
            reason = f"must be at most {MAX_VALUE_CHARS} characters long, without NUL"
            raise InvalidArgumentError(f"invalid {self.flag}: {reason}")
        try:
            return self.type.parse(text) if text else ""
        except ValueError as error:
            quoted = "" if self.redact else f' "{text[:_MAX_QUOTED_CHARS]}"'
            raise InvalidArgumentError(f"invalid {self.flag}{quoted}: {error}") from error

    def read(self, text: str) -> Any:
        """Return the typed value of stored text, which a later release may have written."""
        try:
            return self.parse(text)
        except InvalidArgumentError:
            return self.parse("") if self.if_invalid is None else self.if_invalid

    def display(self, text: str) -> str:
        """Return stored text, or the default, without credentials."""
        if self.redact and text:
            return self.redact(text) if self.read(text) else "***"
        return text or self.default


def _setting(*args: Any, **kwargs: Any) -> Any:
    """Declare a field with the arguments of `Definition`, except for the name."""
    return field(metadata={"define": lambda name: Definition(name, *args, **kwargs)})


@dataclass(frozen=True, slots=True, kw_only=True, repr=False)
class ClusterSettings:
    """The typed settings of a cluster."""

    alert_webhook: str = _setting(
        OptionType("URL", _parse_url),
        'URL that receives each alert as a POST request ("" to remove)',
        redact=redact_url,
    )
    alert_format: AlertFormat = _setting(
        option_types.choice(AlertFormat),
        f"Format of the webhook's requests: {', '.join(AlertFormat)}",
        default="json",
    )
    alert_command: str = _setting(
        option_types.COMMAND,
        'Shell command that the leader runs for each alert ("" to remove)',
    )
    alert_interval: float = _setting(
        option_types.DURATION,
        "Wait before an alert is repeated; it doubles with each repeat",
        default="5m",
    )
    exec: bool = _setting(
        OptionType("enabled|disabled", _parse_enabled),
        "Whether exec and cp are allowed in this cluster",
        default="enabled",
        if_invalid=False,
    )
    image_cleanup: bool = _setting(
        OptionType("enabled|disabled", _parse_enabled),
        "Whether nodes remove the images that they pulled once no container or revision uses them",
        default="enabled",
        if_invalid=False,
    )
    revision_history_limit: int = _setting(
        option_types.integer(2, _MAX_REVISIONS),
        "Number of revisions, and of working releases, to keep of each service and stack, with"
        " their artifacts and images",
        default=str(RETAINED),
        if_invalid=_MAX_REVISIONS,
    )
    mass_failure_threshold: int = _setting(
        OptionType("PERCENT", _parse_percent),
        "Pause rescheduling if more than this share of the nodes fails at once; 100 never pauses",
        default="50%",
    )
    mass_failure_timeout: float = _setting(
        option_types.DURATION,
        "Resume rescheduling this long after a mass failure",
        default="5m",
    )


DEFINITIONS: Final[Mapping[str, Definition]] = {
    entry.name: entry.metadata["define"](entry.name) for entry in fields(ClusterSettings)
}


def from_stored(values: Mapping[str, str]) -> ClusterSettings:
    """Return the typed settings for the stored values."""
    return ClusterSettings(
        **{name: setting.read(values.get(name, "")) for name, setting in DEFINITIONS.items()}
    )


def validate(values: Mapping[str, str]) -> None:
    """Raise InvalidArgumentError if a name is unknown or a value is invalid."""
    for name, text in values.items():
        if name not in DEFINITIONS:
            raise InvalidArgumentError(f'unknown cluster setting "{name[:_MAX_QUOTED_CHARS]}"')
        DEFINITIONS[name].parse(text)
