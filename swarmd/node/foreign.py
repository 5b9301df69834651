"""Detect a state directory that the node cannot use, before modifying anything in it."""

from swarmd.errors import CannotBootError
from swarmd.ipc.messages import WORKER
from swarmd.state.state_dir import StateDir


def refuse_raft_log(state_dir: StateDir, role: str) -> None:
    """Raise CannotBootError if the directory belongs to a SwarmKit or Docker Engine manager.

    A worker's directory can be used as it is, but a manager's Raft log must be imported. A Raft log
    is ignored as a leftover if the directory also has a swarmd store.
    """
    log = state_dir.root / "raft" / "wal-v3-encrypted"  # renamed when its manager is demoted
    has_store = state_dir.store.exists() or state_dir.quorum.exists()
    if role != WORKER and not has_store and log.is_dir():
        raise CannotBootError(
            f"{log.parent} is the store of a SwarmKit manager and cannot be used in place."
            f" Nothing was changed. Run `swarmd import --state-dir {state_dir.root} --into DIR`,"
            f" or demote the node in its swarm first, or move {state_dir.root} away and join as a"
            " new node"
        )


def refuse_unfinished_restore(state_dir: StateDir) -> None:
    """Raise CannotBootError if a start would create a cluster instead of a half-restored one."""
    staging = state_dir.staging.root
    if staging.exists() and not state_dir.node_certificate.exists():
        raise CannotBootError(
            "a restore or import has not finished: repeat `swarmd restore --force` or `swarmd"
            f" import`. To create a new cluster instead, delete {staging}"
        )
