"""A state directory that belongs to another program: refused before anything in it is touched."""

from swarmd.errors import CannotBootError
from swarmd.ipc.messages import WORKER
from swarmd.state.state_dir import StateDir


def refuse_raft_log(state_dir: StateDir, role: str) -> None:
    """Raises CannotBootError for the directory of SwarmKit's own manager, Docker Engine's too.

    A worker's of SwarmKit is taken over as it is; a manager's store is a Raft log. One that lies
    beside a store of ours, in a file or in etcd, is left over from before.
    """
    log = state_dir.root / "raft" / "wal-v3-encrypted"  # renamed when its manager is demoted
    ours = state_dir.store.exists() or state_dir.quorum.exists()
    if role != WORKER and not ours and log.is_dir():
        raise CannotBootError(
            f"{log.parent} is the store of SwarmKit's own manager, which swarmd takes over into"
            " another directory only. Nothing was changed:"
            f" `swarmd import --state-dir {state_dir.root} --into DIR`; or demote this node to a"
            f" worker there first; or move {state_dir.root} away, and join as a new node"
        )
