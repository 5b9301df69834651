"""When a manager looks for memory to give back."""

import pytest

from workers.manager.gc.memory_trim import should_trim

MEBIBYTE = 1 << 20


@pytest.mark.parametrize(
    ("resident", "busy", "due"),
    [(900, 0.01, True), (900, 0.9, False), (100, 0.01, False), (60, 0.0, False)],
    ids=["after a burst", "within it", "as ever", "less than ever"],
)
def test_it_is_after_a_burst_and_when_little_goes_on(resident: int, busy: float, due: bool) -> None:
    assert due == should_trim(resident * MEBIBYTE, 66 * MEBIBYTE, busy)
