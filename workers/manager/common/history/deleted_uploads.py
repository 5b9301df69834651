"""Record the uploads that were deleted to free disk space.

The mark is on each service's newest revision with that upload, and covers its older ones. Deploying
the same files again adds a revision without the mark, which makes them all restorable again.
"""

from collections.abc import Iterable, Iterator

from swarmd.api.protos.revisions_pb2 import Revision
from swarmd.rules.releases import artifacts
from swarmd.store import ReadTx, WriteTx, by


def mark(tx: WriteTx, digest: str) -> None:
    """Mark an upload as deleted."""
    for revision in list(_last_users(tx.revisions.find())):
        if _digest(revision) == digest and not revision.upload_deleted:
            marked = tx.revisions.copy(revision.id)
            marked.upload_deleted = True
            tx.revisions.update(marked)


def affects(tx: ReadTx, revision: Revision) -> bool:
    """Return whether the revision's upload was deleted."""
    digest, history = _digest(revision), tx.revisions.find(by.service(revision.service_id))
    return any(item.upload_deleted for item in history) and any(
        item.upload_deleted and _digest(item) == digest for item in _last_users(history)
    )


def _last_users(revisions: Iterable[Revision]) -> Iterator[Revision]:
    """Yield each service's newest revision with each upload."""
    seen = set()
    for revision in sorted(revisions, key=lambda item: -item.number):
        if (key := (revision.service_id, _digest(revision))) not in seen and key[1]:
            seen.add(key)
            yield revision


def _digest(revision: Revision) -> str:
    release = artifacts.of_service(revision.spec)
    return release.source.digest if release and release.source.is_upload else ""
