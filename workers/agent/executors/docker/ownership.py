"""Store the owner ID that labels this node's containers, and the engines it has used."""

from pathlib import Path
from random import Random

from swarmd import ids
from swarmd.state.state_dir import StateDir, replace_file


def ensure_owner(state_dir: StateDir, rng: Random) -> str:
    """Return the state directory's permanent owner ID, creating it if needed, or raise OSError."""
    if not (owner := read_owner(state_dir)):
        owner = ids.new_id(rng)
        _write(state_dir.container_owner, owner)
    return owner


def read_owner(state_dir: StateDir) -> str:
    """Return the owner ID, or an empty string if Docker was never used."""
    return _read(state_dir.container_owner)


def record_engine(state_dir: StateDir, address: str) -> None:
    """Record that this node may have containers in the engine, or raise OSError."""
    addresses = engines(state_dir)
    if address not in addresses:
        _write(state_dir.container_engines, "\n".join([*addresses, address]))


def engines(state_dir: StateDir) -> list[str]:
    """Return the addresses of all engines that this node has ever used."""
    return _read(state_dir.container_engines).splitlines()


def _read(path: Path) -> str:
    try:
        return path.read_text()
    except FileNotFoundError:
        return ""


def _write(path: Path, text: str) -> None:
    path.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
    replace_file(path, text.encode())
