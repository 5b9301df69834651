"""Journal retention.

The newest pages are kept, within per-owner and cluster-wide limits on entries and bytes. A
crash-looping service therefore evicts only its own history, and the journal stays small relative to
the rest of the store.
"""

from collections import deque
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass, field
from typing import Final

from swarmd.api.protos.journal_pb2 import JournalEntry, JournalPage

MAX_OWNER_ENTRIES: Final = 1_000
MAX_OWNER_BYTES: Final = 128 << 10
MAX_TOTAL_ENTRIES: Final = 50_000
MAX_TOTAL_BYTES: Final = 8 << 20
PAGE_BYTES: Final = 4 << 10  # entries are appended until a page reaches this size


@dataclass(slots=True)
class _Usage:
    """A list of pages, oldest first, and their total size."""

    pages: deque[str] = field(default_factory=deque)
    entries: int = 0
    bytes: int = 0

    def exceeds(self, entries: int, size: int) -> bool:
        """Return whether a limit is exceeded. A single page never exceeds it."""
        return len(self.pages) > 1 and (self.entries > entries or self.bytes > size)


class PageIndex:
    """An in-memory index of the size of every stored page."""

    def __init__(self, pages: Iterable[JournalPage]) -> None:
        self._sizes: dict[str, tuple[str, int, int]] = {}  # owner, entries, bytes
        self._owners: dict[str, _Usage] = {}
        self._total = _Usage()
        for page in sorted(pages, key=lambda page: page.meta.created_at.ToNanoseconds()):
            self.put(page)

    def put(self, page: JournalPage) -> None:
        """Record a new or updated page."""
        previous = self._sizes.get(page.id)
        size = (page.owner_id, len(page.entries), page.ByteSize())
        self._sizes[page.id] = size
        owner = self._owners.setdefault(page.owner_id, _Usage())
        for usage in (owner, self._total):
            usage.entries += size[1] - (previous[1] if previous else 0)
            usage.bytes += size[2] - (previous[2] if previous else 0)
            if previous is None:
                usage.pages.append(page.id)

    def appendable_page(self, owner_id: str) -> str | None:
        """Return the ID of the owner's newest page, unless it is full."""
        owner = self._owners.get(owner_id)
        if owner is None or not owner.pages:
            return None
        page_id = owner.pages[-1]
        return page_id if self._sizes[page_id][2] < PAGE_BYTES else None

    def evict(self, owner_ids: Iterable[str]) -> list[str]:
        """Remove and return the pages that exceed these owners' limits or the total limits."""
        dropped: list[str] = []
        for owner in filter(None, map(self._owners.get, owner_ids)):
            while owner.exceeds(MAX_OWNER_ENTRIES, MAX_OWNER_BYTES):
                dropped.append(self._drop(owner.pages[0]))
        while self._total.exceeds(MAX_TOTAL_ENTRIES, MAX_TOTAL_BYTES):
            dropped.append(self._drop(self._total.pages[0]))
        return dropped

    def _drop(self, page_id: str) -> str:
        owner_id, entries, size = self._sizes.pop(page_id)
        owner = self._owners[owner_id]
        for usage in (owner, self._total):
            usage.entries -= entries
            usage.bytes -= size
            usage.pages.remove(page_id)
        if not owner.pages:
            del self._owners[owner_id]
        return page_id


def split(entries: Sequence[JournalEntry]) -> Iterator[list[JournalEntry]]:
    """Split entries into chunks of about one page each."""
    chunk: list[JournalEntry] = []
    size = 0
    for entry in entries:
        chunk.append(entry)
        size += entry.ByteSize()
        if size >= PAGE_BYTES:
            yield chunk
            chunk, size = [], 0
    if chunk:
        yield chunk
