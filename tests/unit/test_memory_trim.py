"""Tests for the memory trim threshold."""

import pytest

from workers.memory_trim import should_trim

MEBIBYTE = 1 << 20


@pytest.mark.parametrize(
    ("resident", "cpu_load", "expected"),
    [(900, 0.01, True), (900, 0.9, False), (68, 0.01, False), (60, 0.0, False)],
    ids=["after a burst", "during a burst", "near baseline", "below baseline"],
)
def test_trim_runs_when_idle_after_burst(resident: int, cpu_load: float, expected: bool) -> None:
    assert expected == should_trim(resident * MEBIBYTE, 66 * MEBIBYTE, cpu_load)
