"""The text of the drop-in with which supervisord's unit runs the holder instead."""

import re
import sys
from collections.abc import Mapping
from pathlib import Path
from typing import Final

from swarmd.ctl.supervisord.predecessor import HOLDER
from swarmd.state.stack_gates import UNIT_GATES, Gate
from swarmd.state.state_dir import StateDir

_FIRST_SETTINGS: Final = {
    "Type": "notify",
    "NotifyAccess": "exec",
    "PIDFile": "",
    "RemainAfterExit": "no",
    "ExecStop": "",
    "KillSignal": "SIGTERM",
    "KillMode": "mixed",
    "TimeoutStopSec": "infinity",
    "RestartPreventExitStatus": "78",
    "ExecStart": "",
}
"""Stored data: all that 0.7.0 wrote."""
SETTINGS: Final = {
    "ExitType": "main",
    "RestartKillSignal": "SIGTERM",
    "SendSIGHUP": "no",
    "SendSIGKILL": "yes",
    "WatchdogSec": "0",
    # The programs outlive a killed holder, and a stop of the failed unit would not reach them.
    "RestartForceExitStatus": "SIGKILL",
    **_FIRST_SETTINGS,
}
_NODE_UNITS: Final = "swarmd.service swarmd-resume.service"
_ORDER: Final = (f"Wants={_NODE_UNITS}", f"After={_NODE_UNITS}")
_HEADER: Final = (
    "# swarmd runs this unit's programs. To undo that: swarmd rollback --to supervisord"
)
# This creates a mount namespace, which would hide the mounts of an ExecStartPre=.
_WRITABLE_GATES: Final = f"ReadWritePaths=-{UNIT_GATES}"
_COMMAND: Final = re.compile(
    rf'Exec(Start|Reload)=(".*"|\S+) -EPm {HOLDER} (hold|reload)( ".*"| \S+){{3}}'
)
_RELEASES: Final = Path("/opt/swarmd/releases")


def render(
    state_dir: StateDir,
    stack: str,
    properties: Mapping[str, str],
    *,
    follows_node: bool,
    reloads: bool,
) -> str:
    """Return the drop-in for a unit with these properties."""
    # Never use the prefix "+": the unit's variables would then apply to a process of root.
    holder = f"{_quote(_python())} -EPm {HOLDER}"
    gate = Gate.of_unit(state_dir, stack).directory
    arguments = " ".join(map(_quote, (gate, state_dir.root, stack)))
    lines = [f"{_HEADER} {stack}", "[Unit]", *(_ORDER if follows_node else ()), "", "[Service]"]
    lines += (*_assignments(SETTINGS), f"ExecStart={holder} hold {arguments}")
    if reloads:
        lines += ("ExecReload=", f"ExecReload={holder} reload {arguments}")
    if properties.get("ProtectSystem") == "strict" or properties.get("ReadOnlyPaths"):
        lines.append(_WRITABLE_GATES)
    return "".join(f"{line}\n" for line in lines)


def is_edited(text: str) -> bool:
    """Return whether the text is not one that this or an earlier version writes."""
    optional = {"[Unit]", "[Service]", "", "ExecReload=", *_ORDER, _WRITABLE_GATES}
    lines = sorted(
        line
        for line in text.splitlines()
        if not (line in optional or line.startswith(_HEADER) or _COMMAND.fullmatch(line))
    )
    return all(lines != sorted(_assignments(known)) for known in (SETTINGS, _FIRST_SETTINGS))


def _assignments(settings: Mapping[str, str]) -> list[str]:
    return [f"{key}={value}" for key, value in settings.items()]


def _python() -> str:
    """Return the interpreter by a path that outlasts an upgrade."""
    is_release = Path(sys.prefix).resolve().parent == _RELEASES
    return str(_RELEASES.with_name("latest") / "bin/python") if is_release else sys.executable


def _quote(word: object) -> str:
    text = str(word).replace("%", "%%").replace("$", "$$")
    return (
        text if re.fullmatch(r"[\w/.-]+", text) else '"' + re.sub(r'(["\\])', r"\\\1", text) + '"'
    )
