"""The generated Compose file and its warnings."""

import re
import textwrap
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass, field
from typing import Any, Final

from swarmd.ctl.compose.yaml_writer import write
from swarmd.ctl.importers import placeholders
from swarmd.ctl.importers.directives import Notice

_COMMENT_WIDTH: Final = 100
# The full name, STACK_service, is limited to 63 characters.
_MAX_NAME_LENGTH: Final = 44


@dataclass(slots=True)
class Service:
    """A Compose service definition. Keys whose value is None or empty are not written."""

    name: str
    definition: dict[str, Any]
    notices: list[Notice] = field(default_factory=list)

    def values(self, constraint: str) -> Any:
        """Return the service as a Compose file has it, with the placement constraint, if any."""
        definition = {"image": "host", "network_mode": "host", **self.definition}
        if constraint:
            placement = {"placement": {"constraints": [constraint]}}
            definition["deploy"] = self.definition["deploy"] | placement
        return _render(definition)


@dataclass(slots=True)
class Draft:
    """A Compose file. `notices` are the warnings that concern no single service."""

    sources: Sequence[str]
    services: list[Service]
    notices: list[Notice] = field(default_factory=list)

    def warnings(self) -> list[str]:
        """Return all warnings as lines for the terminal."""
        lines = [str(notice) for notice in sorted(set(self.notices))]
        lines += [
            f"{notice.location}: {service.name}: {notice.text}"
            for service in self.services
            for notice in sorted(set(service.notices))
        ]
        return [_printable(line) for line in lines]

    def write(self, node: str = "") -> str:
        """Return the YAML text, with every service pinned to `node` if one is given."""
        return "".join(line + "\n" for line in self._lines(node))

    def _lines(self, node: str) -> Iterator[str]:
        yield from _comment(f"Converted from {', '.join(self.sources)}")
        definitions = str([service.definition for service in self.services])
        if names := placeholders.variable_names(definitions):
            yield from _comment(f"Set these variables before deploying: {', '.join(names)}")
        if node and self.services:
            yield from _comment(pinning_note(node))
        for notice in sorted(set(self.notices)):
            yield from _comment(str(notice))
        yield "services:" if self.services else "services: {}"
        for index, service in enumerate(self.services):
            if index:
                yield ""
            for notice in sorted(set(service.notices)):
                yield from _comment(str(notice), "  ")
            values = service.values(f"node.hostname == {node}" if node else "")
            block = write({service.name: values}, escape=False, sort=False)
            yield from (f"  {line}" for line in block.removesuffix("...\n").splitlines())


def pinning_note(node: str) -> str:
    return (
        f"Services are pinned to node {node} so that they stay with their files. To unpin one,"
        " delete its node.hostname constraint; to unpin all, convert with --no-pin."
    )


def service_name(preferred: str, taken: Iterable[str]) -> str:
    """Return a valid service name that is unique, ignoring case."""
    base = re.sub(r"[^A-Za-z0-9_-]+", "-", preferred)[:_MAX_NAME_LENGTH].strip("-_") or "service"
    used = {name.lower() for name in taken}
    name, number = base, 1
    while name.lower() in used:
        number += 1
        name = f"{base}-{number}"
    return name


def duration(seconds: float) -> str:
    """Format a Compose duration, which cannot have an exponent."""
    return f"{seconds:.6f}".rstrip("0").rstrip(".") + "s"


def restart_together(monitor_seconds: float) -> dict[str, Any]:
    """Return the `deploy` keys that replace all of a program's processes at once."""
    config = {"parallelism": 0, "monitor": duration(monitor_seconds)}
    return {"update_config": config, "rollback_config": config}


def byte_size(count: int) -> str:
    """Format a size with the largest unit that divides it."""
    for shift, unit in ((30, "g"), (20, "m"), (10, "k")):
        if count % (1 << shift) == 0:
            return f"{count >> shift}{unit}"
    return f"{count}b"


def ulimit(soft: int, hard: int) -> int | dict[str, int]:
    return soft if soft == hard else {"soft": soft, "hard": hard}


def _printable(text: str) -> str:
    """Escape control characters, which could end a comment or control the terminal."""
    return text if text.isprintable() else ascii(text)[1:-1]


def _comment(text: str, indent: str = "") -> list[str]:
    return textwrap.wrap(
        _printable(text),
        _COMMENT_WIDTH,
        initial_indent=f"{indent}# ",
        subsequent_indent=f"{indent}#   ",
        break_on_hyphens=False,
        break_long_words=False,
    )


def _render(value: Any) -> Any:
    """Insert Compose variables and remove empty keys."""
    if isinstance(value, str):
        return placeholders.render_variables(value)
    if isinstance(value, dict):
        rendered = {key: _render(item) for key, item in value.items()}
        return {key: item for key, item in rendered.items() if item not in (None, {}, [])}
    return [_render(item) for item in value] if isinstance(value, list) else value
