"""What quorum.json says at a start, and what --force-new-cluster makes of it and of the log."""

from collections.abc import Mapping
from typing import Final

from swarmd.errors import CannotBootError, SwarmError
from swarmd.logs import fields, get_logger
from swarmd.state.quorum_file import FORCED, QuorumFile, change
from swarmd.state.state_dir import StateDir
from swarmd.store.etcd.wal import CorruptLogError
from workers.etcd import wal_recovery
from workers.etcd.member import DATA_DIR, format_corruption_error

log = get_logger(__name__)
_LOG: Final = DATA_DIR / "member" / "wal"


def prepare_quorum(state_dir: StateDir, *, force: bool) -> tuple[QuorumFile, Mapping[str, str]]:
    """The members as etcd is to have them, and what `swarmd status` tells of that.

    Blocks. Raises CannotBootError for a manager that has nothing to go on with, SwarmError for one
    that is of no quorum.
    """
    found = QuorumFile.load(state_dir.quorum)
    if found is None:
        raise SwarmError(f"{state_dir.quorum} is missing: this manager belongs to no quorum")
    forced = found.at_start(force=force).start == FORCED
    ending = _read(state_dir) if forced else None  # before anything is changed
    quorum = change(state_dir.quorum, lambda file: file.at_start(force=force)) or found
    if ending is not None:
        return quorum, {"forced": _go_on_alone(found, ending)}
    if force:
        log.info("ignoring --force-new-cluster: an earlier start already did it")
    return quorum, {}


def _read(state_dir: StateDir) -> wal_recovery.RaftLog:
    directory = state_dir.etcd / _LOG
    if not any(directory.glob("*.wal")):
        raise CannotBootError(
            f"{directory} is empty: this manager has nothing of the cluster that it could go on "
            "with. Take another one that is left, or put back a backup (`swarmd restore`)"
        )
    try:
        return wal_recovery.read(directory)
    except CorruptLogError as error:
        raise CannotBootError(format_corruption_error(state_dir.etcd, str(error))) from error


def _go_on_alone(found: QuorumFile, ending: wal_recovery.RaftLog) -> str:
    """Make it so that nothing in the log is dropped; what was done, in a line."""
    others = {name: at or "?" for name, at in found.members.items() if name != found.node_id}
    lost = ", ".join(f"{name} at {at}" for name, at in others.items()) or "others"
    count, last = len(ending.uncommitted), ending.last_index
    wal_recovery.commit_all(ending)
    kept = f"kept {count} log entries not known to be committed"
    log.warning(
        "forced a new cluster without the other managers",
        extra=fields(lost=lost, kept=count, up_to=last),
    )
    return f"to go on without {lost}; {kept}, up to {last}"
