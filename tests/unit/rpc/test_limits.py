"""Tests for connection limits derived from the file descriptor limit."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from swarmd.rpc.limits import DescriptorLimit


@given(st.integers(64, 1 << 20))
def test_unauthenticated_clients_use_at_most_half_of_descriptors(descriptors: int) -> None:
    assert 2 * DescriptorLimit(descriptors).max_unauthenticated <= descriptors / 2


@pytest.mark.parametrize("descriptors", [256, 1024, 20_000])
def test_last_descriptors_are_reserved_for_control_socket(descriptors: int) -> None:
    limit = DescriptorLimit(descriptors)
    assert limit.allows(descriptors // 2)
    assert not limit.allows(descriptors - 32)
