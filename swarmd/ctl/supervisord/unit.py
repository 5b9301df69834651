"""Let the old supervisord's systemd unit control its stack, and give the unit back.

A drop-in replaces only the unit's commands, so systemd applies its order and preparation as before.
"""

import contextlib
import os
import re
import time
from dataclasses import asdict, replace
from pathlib import Path
from typing import Final

from swarmd.ctl.supervisord import drop_in, predecessor, unit_settings
from swarmd.ctl.supervisord.predecessor import HOLDER, Predecessor
from swarmd.ctl.supervisord.settings import EndpointSettings
from swarmd.errors import FailedPreconditionError, SwarmError, UnavailableError
from swarmd.state.stack_gates import Gate, Phase
from swarmd.state.stack_units import (
    DROP_IN_NAME,
    StackUnit,
    drop_in_path,
    is_blocked,
    needrestart_path,
    read_drop_in,
)
from swarmd.state.state_dir import READABLE_DIR, StateDir, make_directory, remove_file, replace_file
from swarmd.system.service_managers.units import show_unit, systemctl
from swarmd.system.trees import remove_tree

_POLL_SECONDS: Final = 0.05
# A started unit would run every program a second time, and its ExecStop would stop swarmd's.
# The last stop of supervisord must neither kill it nor, with SIGHUP, restart it.
_BLOCK: Final = """\
[Unit]
Description=Replaced by swarmd: run "swarmd rollback --to supervisord {stack}"
AssertPathExists=!{path}

[Service]
TimeoutStopSec=infinity
SendSIGHUP=no
"""
_NEEDRESTART: Final = """\
# Restarting {unit} restarts every program, although its main process runs none of them.
$nrconf{{override_rc}}{{qr(^{pattern}$)}} = 0;
1;
"""


def new_record(settings: EndpointSettings) -> StackUnit | None:
    """Return the record of a stack whose supervisord had a system unit that still exists.

    Raise SwarmError if that unit cannot control a stack.
    """
    old = settings.predecessor
    if not (old and old.has_system_unit and _is_loaded(old.unit)):
        return None
    unit_settings.check_movable(old.unit)
    predecessor = asdict(replace(old, pid=0, environment={}))
    return StackUnit(
        stack=settings.stack, name=old.unit, uid=0, file=settings.file, predecessor=predecessor
    )


def _is_loaded(unit: str) -> bool:
    return show_unit("--", unit).get("LoadState") == "loaded"


def find_record(state_dir: StateDir, stack: str) -> StackUnit | None:
    """Return the record if its unit controls the stack, or has only lost its drop-in."""
    record = StackUnit.read(state_dir, stack)
    if record and (is_attached(record.name) or record.has_lost_drop_in):
        return record if _is_loaded(record.name) else None
    return None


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
    return HOLDER in read_drop_in(unit)


def attach(record: StackUnit, state_dir: StateDir, *, is_temporary: bool = False) -> None:
    """Install or update the drop-in, unless the user has edited it.

    An existing gate keeps its phase, and a new one is open. With a temporary drop-in, the next boot
    returns to supervisord.
    """
    gate, properties = Gate.of_unit(state_dir, record.stack), show_unit("--", record.name)
    text = drop_in.render(
        state_dir,
        record.stack,
        properties,
        follows_node=str(state_dir.root) == "/var/lib/swarmd" and _is_loaded("swarmd.service"),
        reloads=unit_settings.reloads_daemon(record.name),
    )
    for other in StackUnit.read_all(state_dir):
        if other.name == record.name and other.stack != record.stack:
            forget(other, state_dir)
    record.uid = unit_settings.find_uid(properties)
    record.save(state_dir)
    is_new = not gate.exists
    gate.create(record.uid)
    if is_new:
        gate.enter(Phase.RUNNING)
    if not os.path.lexists(path := needrestart_path(record.name)):
        pattern = re.escape(record.name).replace("@", r"\@")
        _write(path, _NEEDRESTART.format(unit=record.name, pattern=pattern))
    old_text = read_drop_in(record.name)
    if gate.directory.name in old_text and drop_in.is_edited(old_text):
        text = old_text
    # One in /etc would hide the temporary drop-in.
    _replace_drop_in(record.name, text, "/run" if is_temporary and not old_text else "/etc")
    if HOLDER not in show_unit("--", record.name).get("ExecStart", ""):
        raise FailedPreconditionError(unit_settings.describe_later(record.name, "ExecStart"))


def begin_start(record: StackUnit, state_dir: StateDir) -> None:
    """Start the unit, and return once it has been prepared and waits for the endpoint."""
    gate = Gate.of_unit(state_dir, record.stack)
    (gate.directory / "variables").unlink(missing_ok=True)
    gate.reset()
    systemctl("start", "--no-block", "--", record.name)
    while gate.read_variables() is None:
        if not show_unit("--", record.name).get("Job") and gate.read_variables() is None:
            raise _start_error(record.name)
        time.sleep(_POLL_SECONDS)


def block(unit: str, stack: str, root: str = "/etc") -> None:
    """Keep the unit from starting. Below /run, this lasts until the next boot."""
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
    remove_file(needrestart_path(old.unit))
    _replace_drop_in(old.unit, "", "")
    if was_disabled:
        systemctl("enable", "--", old.unit)


def forget(record: StackUnit, state_dir: StateDir) -> None:
    """Let the stack run without a unit. A holder exits, and stops nothing."""
    record.delete(state_dir)
    remove_file(needrestart_path(record.name))
    if (gate := Gate.of_unit(state_dir, record.stack)).exists:
        Gate(state_dir.volatile.gates / record.stack).enter(gate.phase)
        remove_tree(gate.directory)


def convert(settings: EndpointSettings, state_dir: StateDir) -> StackUnit | None:
    """Stored data: attach a unit that 0.6.0 has blocked, and return its record."""
    old = settings.predecessor
    if not (old and old.has_system_unit and is_blocked(old.unit)):
        return None
    if record := new_record(settings):
        try:
            attach(record, state_dir)
            # With 0.6.0, the programs started with the node.
            if old.is_enabled or show_unit("swarmd.service").get("UnitFileState") == "enabled":
                systemctl("enable", "--", record.name)
        except (OSError, SwarmError):
            detach(record, state_dir)
            raise
    return record


def start_converted(record: StackUnit, state_dir: StateDir) -> None:
    """Start such a unit. Block it again if that fails, because a boot would wait for it in vain."""
    with contextlib.suppress(UnavailableError):
        systemctl("start", "--", record.name)
    is_active = show_unit("--", record.name).get("ActiveState") == "active"
    if not is_active and Gate.of_unit(state_dir, record.stack).phase.is_open:
        detach(record, state_dir)
        raise _start_error(record.name)


def _start_error(unit: str) -> UnavailableError:
    return UnavailableError(f"{unit} did not start: see `journalctl -u {unit}`")


def _replace_drop_in(unit: str, text: str, root: str) -> None:
    """Leave only the drop-in below `root`, if there is one."""
    wanted = {place: text if place == root else "" for place in ("/etc", "/run")}
    if all(read_drop_in(unit, place) == own for place, own in wanted.items()):
        return
    if text:
        _write(drop_in_path(unit, root), text)
    for path in (drop_in_path(unit, place) for place, own in wanted.items() if not own):
        remove_file(path)
        with contextlib.suppress(OSError):
            path.parent.rmdir()
    systemctl("daemon-reload")


def _write(path: Path, text: str) -> None:
    make_directory(path.parent, READABLE_DIR)
    replace_file(path, text.encode(), 0o644)
