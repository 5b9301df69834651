"""Tests for generating, formatting and parsing recovery keys."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from swarmd.errors import InvalidArgumentError
from swarmd.security import recovery_key


@given(st.binary(min_size=32, max_size=32))
def test_round_trip(key: bytes) -> None:
    assert key == recovery_key.parse(f"  {recovery_key.encode(key)}\n")


def test_generated_keys_differ() -> None:
    assert recovery_key.generate() != recovery_key.generate()


@pytest.mark.parametrize(
    "text", ["", "SWMBKP-1-", "SWMBKP-1-AAAA", "SWMBKP-1-%", "SWMKEY-1-" + 43 * "A"]
)
def test_invalid_key_is_rejected_without_echoing_it(text: str) -> None:
    with pytest.raises(InvalidArgumentError) as raised:
        recovery_key.parse(text)
    assert "invalid recovery key: expected the form SWMBKP-1-…" == str(raised.value)
