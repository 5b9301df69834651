"""The priority of swarmd's policy routing rules."""

from hypothesis import given
from hypothesis import strategies as st

from workers.agent.networks.routing_rules import Group, plan


@given(local=st.sampled_from([0, 100, 32765]), others=st.sets(st.integers(1, 32766), max_size=4))
def test_rules_come_directly_after_the_lookup_of_local_addresses(local, others):
    rules = [{"priority": local, "src": "all", "table": "local"}]
    rules += [{"priority": priority, "src": "all", "table": "52"} for priority in others]
    (marks,), (subnets,) = (plan(group, ["selector"], rules) for group in Group)
    first, second = (int(command.split()[3]) for command in (marks, subnets))
    assert local <= first <= second
    assert not any(local < priority <= second for priority in others)
