"""Parsing and allocation of generic resources."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from swarmd.rules.scheduling.resources import (
    GenericPool,
    GenericResourceError,
    discrete,
    environment,
    named,
    parse,
    wanted,
)

OFFERED = [discrete("fpga", 4), named("gpu", "UUID1"), named("gpu", "UUID2"), named("gpu", "UUID3")]


def test_numbers_are_discrete_and_other_values_are_named() -> None:
    assert [discrete("fpga", 2), named("gpu", "UUID1"), named("gpu", "UUID2")] == parse(
        "fpga=2, gpu=UUID1,gpu = UUID2"
    )


def test_quoted_term_may_contain_a_comma() -> None:
    assert [named("gpu", "a,b")] == parse('"gpu=a,b"')


@pytest.mark.parametrize(
    "text", ["", "fpga", "fpga=", "=2", "a=b=c", "fpga=-1", "gpu=1,gpu=red", "a=1,a=2", "a=1\nb=2"]
)
def test_malformed_text_is_rejected(text: str) -> None:
    if text == "":
        assert [] == parse(text)
        return
    with pytest.raises(GenericResourceError):
        parse(text)


def test_named_resources_are_claimed_exclusively() -> None:
    pool = GenericPool(OFFERED)
    assert [named("gpu", "UUID1"), named("gpu", "UUID2")] == pool.claim({"gpu": 2})
    assert [named("gpu", "UUID3")] == pool.claim({"gpu": 1})
    assert not pool.fits({"gpu": 1})


def test_released_names_are_reused() -> None:
    pool = GenericPool(OFFERED)
    claimed = pool.claim({"gpu": 3})
    pool.release(claimed[1:2])
    assert claimed[1:2] == pool.claim({"gpu": 1})


def test_missing_kind_does_not_fit_even_a_zero_request() -> None:
    assert not GenericPool(OFFERED).fits({"tpu": 0})


def test_capacity_is_how_many_tasks_fit() -> None:
    pool = GenericPool(OFFERED)
    assert 1 == pool.capacity({"fpga": 1, "gpu": 2}, most=9)
    assert 9 == pool.capacity({}, most=9)
    assert 0 == pool.capacity({"fpga": 5}, most=9)


def test_overclaiming_fails_an_assertion() -> None:
    with pytest.raises(AssertionError):
        GenericPool(OFFERED).claim({"fpga": 5})


def test_shrunk_node_has_nothing_free_until_enough_is_released() -> None:
    pool = GenericPool([discrete("fpga", 1)])
    pool.take([discrete("fpga", 3)])
    assert 0 == pool.free("fpga")
    pool.release([discrete("fpga", 2)])
    assert 0 == pool.free("fpga")
    pool.release([discrete("fpga", 1)])
    assert 1 == pool.free("fpga")


def test_reservations_are_summed_and_names_are_ignored() -> None:
    reservations = [discrete("fpga", 1), discrete("fpga", 2), named("gpu", "UUID1")]
    assert {"fpga": 3} == wanted(reservations)


def test_environment_lists_assigned_resources() -> None:
    assigned = [discrete("fpga", 2), named("gpu", "a"), named("gpu", "b")]
    variables = environment(assigned, "DOCKER_RESOURCE")
    assert {"DOCKER_RESOURCE_FPGA": "2", "DOCKER_RESOURCE_GPU": "a,b"} == variables


@given(
    steps=st.lists(
        st.one_of(
            st.dictionaries(st.sampled_from(["fpga", "gpu"]), st.integers(0, 3), max_size=2),
            st.integers(0, 20),
        ),
        max_size=40,
    )
)
def test_claims_never_exceed_capacity_and_are_fully_released(steps) -> None:
    pool, claimed = GenericPool(OFFERED), []
    for step in steps:
        if isinstance(step, int):
            if claimed:
                pool.release(claimed.pop(step % len(claimed)))
        elif pool.fits(step):
            claimed.append(pool.claim(step))
        names = [
            resource.named_resource_spec.value
            for claim in claimed
            for resource in claim
            if resource.named_resource_spec.value
        ]
        assert len(set(names)) == len(names)
        assert 3 - len(names) == pool.free("gpu")
        fpgas = sum(
            resource.discrete_resource_spec.value for claim in claimed for resource in claim
        )
        assert 4 - fpgas == pool.free("fpga")
        assert 4 >= fpgas
    for claim in claimed:
        pool.release(claim)
    assert (4, 3) == (pool.free("fpga"), pool.free("gpu"))
