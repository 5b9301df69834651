"""On-disk records of the volumes that may be mounted, so that a later agent can unmount them.

Each record is a serialized assignment. It refers to secrets but does not contain their data.
"""

from pathlib import Path

from google.protobuf.message import DecodeError

from swarmd import api
from swarmd.common.logs import fields, get_logger
from swarmd.state.state_dir import make_directory, remove_file, replace_file

log = get_logger(__name__)


def load(directory: Path) -> list[api.VolumeAssignment]:
    """Load all records. Log and skip unreadable ones."""
    volumes = []
    for path in sorted(directory.glob("*")) if directory.is_dir() else ():
        try:
            volumes.append(api.VolumeAssignment.FromString(path.read_bytes()))
        except (OSError, DecodeError) as error:
            log.warning("cannot read a volume's record", extra=fields(file=path, reason=error))
    return volumes


def save(directory: Path, volume: api.VolumeAssignment) -> None:
    """Write a record durably, or raise OSError."""
    make_directory(directory)
    replace_file(directory / volume.id, volume.SerializeToString())


def delete(directory: Path, volume_id: str) -> None:
    remove_file(directory / volume_id)
