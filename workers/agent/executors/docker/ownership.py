"""Store the owner ID that labels this node's containers, and the engines it has used."""

import contextlib
import re
from pathlib import Path
from random import Random
from typing import Final

from swarmd.common import ids
from swarmd.rules.scheduling.node_problems import ProblemKind
from swarmd.state import mirror
from swarmd.state.mirror_writer import MirroredFile
from swarmd.state.state_dir import StateDir, make_directory, remove_file
from workers.agent.common.problems import Problems

_OWNER: Final = re.compile(f"[0-9a-z]{{{ids.LENGTH}}}")


def ensure_owner(state_dir: StateDir, rng: Random, problems: Problems) -> str:
    """Return the state directory's permanent owner ID, creating or restoring it if needed."""
    owner = read_owner(state_dir)
    if not owner and engines(state_dir):
        message = (
            f"{state_dir.container_owner} was lost: remove this node's older containers manually"
            " once their tasks have ended"
        )
        problems.set(ProblemKind.STATE, message, source="container owner")
    owner = owner or ids.new_id(rng)
    for path in _owner_files(state_dir):
        _store(path, owner)
    return owner


def read_owner(state_dir: StateDir) -> str:
    """Return the owner ID, or an empty string if Docker was never used."""
    return next(filter(_OWNER.fullmatch, map(_read, _owner_files(state_dir))), "")


def forget(state_dir: StateDir) -> None:
    """Give up all existing containers. The next owner ID is a new one."""
    for path in (state_dir.container_engines, *_owner_files(state_dir)):
        remove_file(path)


def record_engine(state_dir: StateDir, address: str) -> None:
    """Record that this node may have containers in the engine."""
    _store(state_dir.container_engines, "\n".join(dict.fromkeys([*engines(state_dir), address])))


def engines(state_dir: StateDir) -> list[str]:
    """Return the addresses of all engines that this node has ever used."""
    lines = _read(state_dir.container_engines).splitlines()
    return [line for line in lines if line.startswith(("unix://", "tcp://")) and line.isprintable()]


def _owner_files(state_dir: StateDir) -> tuple[Path, Path]:
    """Return the owner's file and a copy. Without them, the containers cannot be recognized."""
    return state_dir.container_owner, state_dir.container_owner.with_suffix(".copy")


def _read(path: Path) -> str:
    try:
        return mirror.read(path).decode(errors="surrogateescape")
    except OSError:
        return ""


def _store(path: Path, text: str) -> None:
    file, data = MirroredFile(path), text.encode(errors="surrogateescape")
    with contextlib.suppress(OSError):
        make_directory(path.parent)
        if file.load() == data:
            return
    file.write(data)
