"""Read and write the record of a service, which outlasts its tasks."""

from typing import Final

from swarmd.api.protos.revisions_pb2 import Revision
from swarmd.api.protos.states_pb2 import ServiceRecord
from swarmd.rules.releases import revisions
from swarmd.rules.replicas import failures
from swarmd.store import ReadTx, WriteTx

_FORMAT: Final = 1


def is_proved(tx: ReadTx, revision: Revision) -> bool:
    """Return whether this is the last revision that the recorder has seen to work."""
    record = tx.records.get(revision.service_id) or ServiceRecord()
    return bool(record.working_at) and is_recorded(tx, revision)


def is_recorded(tx: ReadTx, revision: Revision) -> bool:
    """Like `is_proved`, but also true for a revision that has only had its migration."""
    record = tx.records.get(revision.service_id) or ServiceRecord()
    return record.working_revision == revision.number and record.working_digest == revisions.digest(
        revision.spec
    )


def write(
    tx: WriteTx,
    service_id: str,
    *,
    working: Revision | None = None,
    failure: failures.Failure | None = None,
    now: float = 0.0,
) -> None:
    """Add to a service's record, or delete it if the service is gone."""
    old = tx.records.get(service_id)
    if tx.services.get(service_id) is None:
        if old is not None:
            tx.records.delete(service_id)
        return
    record = tx.records.copy(service_id) if old else ServiceRecord(id=service_id, format=_FORMAT)
    if working and working.number >= record.working_revision and not is_proved(tx, working):
        record.working_revision, record.working_digest = (
            working.number,
            revisions.digest(working.spec),
        )
        record.working_at = now
    if failure and failure.at > record.last_failure.at:
        record.last_failure.CopyFrom(failure)
    if record != old:
        (tx.records.update if old else tx.records.create)(record)
