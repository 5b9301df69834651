"""Journal retention, paging and entry merging."""

from collections.abc import Iterable

from hypothesis import given, settings
from hypothesis import strategies as st

from swarmd.api import times
from swarmd.api.protos.journal_pb2 import JournalEntry, JournalPage
from workers.manager.reports.journal import pages
from workers.manager.reports.journal.entries import (
    MAX_ENTRIES_PER_OWNER,
    MAX_LISTED_TASKS,
    VARIOUS,
    EntryBuffer,
    Note,
)
from workers.manager.reports.journal.pages import PageIndex


def page(number: int, owner: str = "web", entries: int = 10, size: int = 10) -> JournalPage:
    new_page = JournalPage(id=f"{number:06}", owner_id=owner)
    new_page.entries.extend([JournalEntry(what="x", why="y" * size)] * entries)
    new_page.meta.created_at.CopyFrom(times.timestamp(number))
    return new_page


def test_owner_keeps_newest_pages():
    index = PageIndex(page(number) for number in range(150))
    assert [f"{number:06}" for number in range(50)] == index.evict(["web"])
    assert [] == index.evict(["web"])


def test_noisy_owner_does_not_evict_other_owners():
    noisy = (page(number, "noisy") for number in range(1, 1000))
    index = PageIndex([page(0, "quiet"), *noisy])
    assert "000000" not in index.evict(["noisy", "quiet"])


def test_total_limit_evicts_oldest_pages():
    all_pages = [page(number, f"s{number}", entries=1000, size=1) for number in range(60)]
    index = PageIndex(all_pages)
    assert [item.id for item in all_pages[:10]] == index.evict(
        [item.owner_id for item in all_pages]
    )


def test_newest_page_is_kept_regardless_of_size():
    assert [] == PageIndex([page(1, entries=5000)]).evict(["web"])


def test_page_is_appendable_until_full():
    index = PageIndex([page(1, entries=1)])
    assert "000001" == index.appendable_page("web")
    index.put(page(1, entries=400))
    assert index.appendable_page("web") is None
    assert index.appendable_page("other") is None


@settings(deadline=None)
@given(st.lists(st.tuples(st.sampled_from("abc"), st.integers(1, 900), st.integers(1, 200))))
def test_limits_hold_after_every_write(writes: list[tuple[str, int, int]]):
    index, kept = PageIndex(()), dict[str, JournalPage]()
    for number, (owner, entries, size) in enumerate(writes):
        new_page = page(number, owner, entries, size)
        index.put(new_page)
        kept[new_page.id] = new_page
        for page_id in index.evict([owner]):
            del kept[page_id]
        owned = [item for item in kept.values() if item.owner_id == owner]
        assert (
            len(owned) == 1 or sum(len(item.entries) for item in owned) <= pages.MAX_OWNER_ENTRIES
        )
        assert len(owned) == 1 or _bytes(owned) <= pages.MAX_OWNER_BYTES
        assert _bytes(kept.values()) <= pages.MAX_TOTAL_BYTES or len(kept) == 1


def test_identical_notes_merge_and_list_first_tasks():
    buffer = EntryBuffer()
    buffer.add((Note("placed", service_id="web", task_id=str(n)) for n in range(1000)), 5.0)
    ((entry,),) = buffer.drain().values()
    assert (1000, MAX_LISTED_TASKS) == (entry.task_count, len(entry.tasks))
    assert not buffer


def test_excess_reasons_merge_into_one_entry():
    buffer = EntryBuffer()
    notes = (Note("restarted", f"error {n}", service_id="web", task_id=str(n)) for n in range(5000))
    buffer.add(notes, 5.0)
    (entries,) = buffer.drain().values()
    assert MAX_ENTRIES_PER_OWNER + 1 == len(entries)
    assert (VARIOUS, 5000 - MAX_ENTRIES_PER_OWNER) == (entries[-1].why, entries[-1].task_count)


def test_split_preserves_all_entries():
    entries = [JournalEntry(what=str(number), why="y" * 500) for number in range(100)]
    chunks = list(pages.split(entries))
    assert entries == [entry for chunk in chunks for entry in chunk]
    assert all(_bytes(chunk) < 2 * pages.PAGE_BYTES for chunk in chunks)


def _bytes(messages: Iterable[JournalPage | JournalEntry]) -> int:
    return sum(item.ByteSize() for item in messages)
