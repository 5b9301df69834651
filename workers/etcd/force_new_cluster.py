"""Preparation of quorum.json and the Raft log at startup, including --force-new-cluster."""

from collections.abc import Mapping
from typing import Final

from swarmd.common.logs import fields, get_logger
from swarmd.errors import CannotBootError, SwarmError
from swarmd.state.quorum_file import FORCED, QuorumFile, change
from swarmd.state.state_dir import StateDir
from swarmd.store.etcd.wal import CorruptLogError
from workers.etcd import wal_recovery
from workers.etcd.member import DATA_DIR, format_corruption_error

log = get_logger(__name__)
_WAL_DIR: Final = DATA_DIR / "member" / "wal"


def prepare_quorum(state_dir: StateDir, *, force: bool) -> tuple[QuorumFile, Mapping[str, str]]:
    """Return the membership to start etcd with, and the facts to show in `swarmd status`.

    This call blocks. Raises CannotBootError if there is no usable data to recover from, and
    SwarmError if this manager does not belong to a quorum.
    """
    previous = QuorumFile.load(state_dir.quorum)
    if previous is None:
        raise SwarmError(f"{state_dir.quorum} is missing: this manager is not a quorum member")
    forced = previous.at_start(force=force).start == FORCED
    raft_log = _read_wal(state_dir) if forced else None  # validate before changing anything
    quorum = change(state_dir.quorum, lambda file: file.at_start(force=force)) or previous
    if raft_log is not None:
        return quorum, {"forced": _commit_wal(previous, raft_log)}
    if force:
        log.info("ignoring --force-new-cluster: already applied at an earlier start")
    return quorum, {}


def _read_wal(state_dir: StateDir) -> wal_recovery.RaftLog:
    directory = state_dir.etcd / _WAL_DIR
    if not any(directory.glob("*.wal")):
        raise CannotBootError(
            f"{directory} is empty: this manager has no cluster data to recover from. Use another"
            " surviving manager, or restore a backup with `swarmd restore`"
        )
    try:
        return wal_recovery.read(directory)
    except CorruptLogError as error:
        raise CannotBootError(format_corruption_error(state_dir.etcd, str(error))) from error


def _commit_wal(previous: QuorumFile, raft_log: wal_recovery.RaftLog) -> str:
    """Commit the whole log so that etcd drops no entries, and return a one-line summary."""
    others = {
        name: address or "?"
        for name, address in previous.members.items()
        if name != previous.node_id
    }
    lost = ", ".join(f"{name} at {address}" for name, address in others.items()) or "others"
    count, last = len(raft_log.uncommitted), raft_log.last_index
    wal_recovery.commit_all(raft_log)
    kept = f"kept {count} log entries not known to be committed"
    log.warning(
        "forced a new cluster without the other managers",
        extra=fields(lost=lost, kept=count, up_to=last),
    )
    return f"new cluster without {lost}; {kept}, up to {last}"
