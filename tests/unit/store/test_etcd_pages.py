"""Tests for the page size used to load a store from etcd."""

import pytest

from swarmd.store.etcd.backend import next_page_size

MIB = 1 << 20


@pytest.mark.parametrize(
    ("rows", "size", "expected"),
    [
        (64, 64 * 500, 256),  # small rows: the limit grows gradually
        (1_024, 1_024 * 500, 2_000),
        (2_000, 0, 2_000),
        (64, 64 * MIB, 4),  # rows at least as large as the largest config
        (2, 3 * MIB, 2),
        (1, 90 * MIB, 1),
    ],
)
def test_page_size_targets_a_few_megabytes(rows, size, expected):
    assert expected == next_page_size(rows, size)
