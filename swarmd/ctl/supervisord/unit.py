"""Let the old supervisord's systemd unit control its stack, and give the unit back.

A drop-in replaces only the unit's commands, so systemd applies its order and preparation as before.
"""

import contextlib
import re
import sys
import time
from dataclasses import asdict, replace
from pathlib import Path
from typing import Final

from swarmd import __version__
from swarmd.ctl.supervisord import predecessor, unit_settings
from swarmd.ctl.supervisord.predecessor import DROP_IN_NAME, HOLDER, Predecessor, drop_in_path
from swarmd.ctl.supervisord.settings import EndpointSettings
from swarmd.errors import FailedPreconditionError, UnavailableError
from swarmd.state.mirror import read_report
from swarmd.state.stack_gates import Gate, Phase
from swarmd.state.stack_units import StackUnit
from swarmd.state.state_dir import READABLE_DIR, StateDir, make_directory, remove_file, replace_file
from swarmd.system.trees import remove_tree
from swarmd.system.units import show_unit, systemctl

_RELEASES: Final = Path("/opt/swarmd/releases")
_POLL_SECONDS: Final = 0.05
# Never use the prefix "+": the unit's variables would then apply to a process of root.
_CONTROL: Final = """\
# swarmd runs this unit's programs. To undo that: swarmd rollback --to supervisord {stack}
[Unit]
{order}
[Service]
Type=notify
NotifyAccess=exec
PIDFile=
RemainAfterExit=no
ExecStart=
ExecStart={holder} hold {arguments}
ExecStop=
KillSignal=SIGTERM
KillMode=mixed
TimeoutStopSec=infinity
RestartPreventExitStatus=78
"""
_NODE_UNITS: Final = "swarmd.service swarmd-resume.service"
_ORDER: Final = f"Wants={_NODE_UNITS}\nAfter={_NODE_UNITS}\n"
_RELOAD: Final = "ExecReload=\nExecReload={holder} reload {arguments}\n"
# A started unit would run every program a second time, and its ExecStop would stop swarmd's.
_BLOCK: Final = """\
[Unit]
Description=Replaced by swarmd: run "swarmd rollback --to supervisord {stack}"
AssertPathExists=!{path}

[Service]
TimeoutStopSec=infinity
"""
_NEEDRESTART: Final = """\
# Restarting {unit} restarts every program, although its main process runs none of them.
$nrconf{{override_rc}}{{qr(^{pattern}$)}} = 0;
1;
"""


def new_record(settings: EndpointSettings) -> StackUnit | None:
    """Return the record of a stack whose supervisord had a system unit that still exists."""
    old = settings.predecessor
    if not (old and old.has_system_unit and _is_loaded(old.unit)):
        return None
    predecessor = asdict(replace(old, pid=0, environment={}))
    return StackUnit(
        stack=settings.stack, name=old.unit, uid=0, file=settings.file, predecessor=predecessor
    )


def _is_loaded(unit: str) -> bool:
    return show_unit("--", unit).get("LoadState") == "loaded"


def find_record(state_dir: StateDir, stack: str) -> StackUnit | None:
    """Return the record if its unit controls the stack."""
    record = StackUnit.read(state_dir, stack)
    return record if record and is_attached(record.name) and _is_loaded(record.name) else None


def find_predecessor(path: Path, state_dir: StateDir | None) -> Predecessor | None:
    """Return the file's supervisord, even if its unit now controls a stack."""
    old = predecessor.find(path)
    for record in StackUnit.read_all(state_dir) if state_dir and not old else ():
        if Path(record.file).resolve() == path.resolve() and is_attached(record.name):
            old = Predecessor(**record.predecessor)
    if old and not old.pid:
        return replace(old, environment=unit_settings.read_variables(old.unit))
    return old


def find_left_behind(stack: str) -> str:
    """Return the unit that a removed stack has left with a drop-in, or ""."""
    advice = re.compile(rf"--to supervisord {re.escape(stack)}\b(?!-)")
    paths = Path("/etc/systemd/system").glob(f"*.service.d/{DROP_IN_NAME}")
    return next((path.parent.stem for path in paths if advice.search(path.read_text())), "")


def is_attached(unit: str) -> bool:
    return HOLDER in _read_drop_in(unit)


def is_blocked(unit: str) -> bool:
    return "AssertPathExists" in _read_drop_in(unit)


def _read_drop_in(unit: str, root: str = "/etc") -> str:
    with contextlib.suppress(OSError):
        return drop_in_path(unit, root).read_text()
    return ""


def attach(record: StackUnit, state_dir: StateDir, *, is_temporary: bool = False) -> None:
    """Install or update the drop-in. An existing gate keeps its phase, and a new one is open.

    With a temporary one, the next boot returns to supervisord.
    """
    gate, properties = Gate.of_unit(state_dir, record.stack), show_unit("--", record.name)
    for other in StackUnit.read_all(state_dir):
        if other.name == record.name and other.stack != record.stack:
            forget(other, state_dir)
    record.uid = unit_settings.find_uid(properties)
    record.save(state_dir)
    is_new = not gate.exists
    gate.create(record.uid)
    if is_new:
        gate.enter(Phase.RUNNING)
    is_nodes_unit = str(state_dir.root) == "/var/lib/swarmd" and _is_loaded("swarmd.service")
    template = _CONTROL + (_RELOAD if unit_settings.reloads_daemon(record.name) else "")
    text = template.format(
        stack=record.stack,
        order=_ORDER if is_nodes_unit else "",
        holder=f"{_quote(_python())} -EPm {HOLDER}",
        arguments=" ".join(map(_quote, (gate.directory, state_dir.root, record.stack))),
    )
    # This creates a mount namespace, which would hide the mounts of an ExecStartPre=.
    if properties.get("ProtectSystem") == "strict" or properties.get("ReadOnlyPaths"):
        text += f"ReadWritePaths=-{gate.directory.parent}\n"
    pattern = re.escape(record.name).replace("@", r"\@")
    _write(_needrestart_path(record.name), _NEEDRESTART.format(unit=record.name, pattern=pattern))
    is_temporary = is_temporary and not _read_drop_in(record.name)  # that one would hide it
    _replace_drop_in(record.name, text, "/run" if is_temporary else "/etc")
    if HOLDER not in show_unit("--", record.name).get("ExecStart", ""):
        raise FailedPreconditionError(
            f"a drop-in of {record.name} that follows {DROP_IN_NAME} sets ExecStart=: give it an"
            " earlier name, such as override.conf"
        )


def _python() -> str:
    """Return the interpreter by a path that outlasts an upgrade."""
    is_release = Path(sys.prefix).resolve().parent == _RELEASES
    return str(_RELEASES.with_name("latest") / "bin/python") if is_release else sys.executable


def _quote(word: object) -> str:
    text = str(word).replace("%", "%%").replace("$", "$$")
    return (
        text if re.fullmatch(r"[\w/.-]+", text) else '"' + re.sub(r'(["\\])', r"\\\1", text) + '"'
    )


def begin_start(record: StackUnit, state_dir: StateDir) -> None:
    """Start the unit, and return once it has been prepared and waits for the endpoint."""
    gate = Gate.of_unit(state_dir, record.stack)
    (gate.directory / "variables").unlink(missing_ok=True)
    gate.reset()
    systemctl("start", "--no-block", "--", record.name)
    while gate.read_variables() is None:
        if not show_unit("--", record.name).get("Job") and gate.read_variables() is None:
            raise UnavailableError(
                f"{record.name} did not start: see `journalctl -u {record.name}`"
            )
        time.sleep(_POLL_SECONDS)


def block(unit: str, stack: str, root: str = "/etc") -> None:
    """Keep the unit from starting, as 0.6.0 does. Below /run, this lasts until the next boot."""
    _write(path := drop_in_path(unit, root), _BLOCK.format(stack=stack, path=path))
    systemctl("daemon-reload")


def detach(record: StackUnit, state_dir: StateDir) -> None:
    """Block and disable the unit, without stopping a program."""
    forget(record, state_dir)
    systemctl("stop", "--", record.name)  # first, because the unit's own ExecStop= would stop them
    block(record.name, record.stack)
    systemctl("disable", "--", record.name)


def give_back(old: Predecessor) -> None:
    """Remove swarmd's drop-in, so that the unit's next start runs supervisord."""
    if HOLDER in show_unit("--", old.unit).get("ExecStart", ""):
        systemctl("stop", "--", old.unit)
    was_disabled = old.is_enabled and is_blocked(old.unit)
    remove_file(_needrestart_path(old.unit))
    _replace_drop_in(old.unit, "", "")
    if was_disabled:
        systemctl("enable", "--", old.unit)


def forget(record: StackUnit, state_dir: StateDir) -> None:
    """Let the stack run without a unit. A holder exits, and stops nothing."""
    record.delete(state_dir)
    remove_file(_needrestart_path(record.name))
    if (gate := Gate.of_unit(state_dir, record.stack)).exists:
        Gate(state_dir.volatile.gates / record.stack).enter(gate.phase)
        remove_tree(gate.directory)


def convert(settings: EndpointSettings, state_dir: StateDir) -> bool:
    """Attach a unit that 0.6.0 has blocked, while its programs keep running. Return whether so."""
    old = settings.predecessor
    is_new_node = read_report(state_dir).get("version") == __version__  # others ignore the gate
    if not (is_new_node and old and old.has_system_unit and is_blocked(old.unit)):
        return False
    if not (record := new_record(settings)):
        return False
    attach(record, state_dir)
    # With 0.6.0, the programs started with the node.
    if old.is_enabled or show_unit("swarmd.service").get("UnitFileState") == "enabled":
        systemctl("enable", "--", record.name)
    systemctl("start", "--no-block", "--", record.name)
    return True


def _replace_drop_in(unit: str, text: str, root: str) -> None:
    """Leave only the drop-in below `root`, if there is one."""
    wanted = {place: text if place == root else "" for place in ("/etc", "/run")}
    if all(_read_drop_in(unit, place) == own for place, own in wanted.items()):
        return
    if text:
        _write(drop_in_path(unit, root), text)
    for path in (drop_in_path(unit, place) for place, own in wanted.items() if not own):
        remove_file(path)
        with contextlib.suppress(OSError):
            path.parent.rmdir()
    systemctl("daemon-reload")


def _needrestart_path(unit: str) -> Path:
    return Path(f"/etc/needrestart/conf.d/swarmd-{unit}.conf")


def _write(path: Path, text: str) -> None:
    make_directory(path.parent, READABLE_DIR)
    replace_file(path, text.encode(), 0o644)
