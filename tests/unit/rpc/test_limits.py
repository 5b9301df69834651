"""Descriptors are shared out: to strangers little, to the control socket always some."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from swarmd.rpc.limits import DescriptorLimit


@given(st.integers(64, 1 << 20))
def test_strangers_and_handshakes_leave_half_of_it_to_nodes(descriptors: int) -> None:
    assert 2 * DescriptorLimit(descriptors).max_unauthenticated <= descriptors / 2


@pytest.mark.parametrize("descriptors", [256, 1024, 20_000])
def test_the_last_descriptors_are_for_the_control_socket(descriptors: int) -> None:
    room = DescriptorLimit(descriptors)
    assert room.allows(descriptors // 2)
    assert not room.allows(descriptors - 32)
