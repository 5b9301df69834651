"""Default values of unset spec fields."""

from swarmd import api
from swarmd.api import times
from swarmd.rules import defaults

Condition = api.RestartPolicy.RestartCondition


def test_only_an_absent_restart_policy_defaults_to_any():
    assert Condition.ANY == defaults.restart_condition(api.TaskSpec())
    assert Condition.NONE == defaults.restart_condition(api.TaskSpec(restart={}))


def test_restart_delay_defaults_to_five_seconds():
    explicit = api.TaskSpec(restart={"delay": times.duration(0)})
    assert 5 == defaults.restart_delay(api.TaskSpec())
    assert 5 == defaults.restart_delay(api.TaskSpec(restart={}))
    assert 0 == defaults.restart_delay(explicit)


def test_zero_monitor_differs_from_unset():
    assert 5 == defaults.monitor(api.UpdateConfig())
    assert 0 == defaults.monitor(api.UpdateConfig(monitor=times.duration(0)))


def test_interpolate_fills_defaults_and_keeps_explicit_values():
    spec = api.ServiceSpec(
        task={"container": {"image": "nginx"}, "restart": {"max_attempts": 3}},
        update={"parallelism": 0},
    )
    before = spec.SerializeToString()
    full = defaults.interpolate(spec)
    assert before == spec.SerializeToString()
    assert 10 == times.seconds(full.task.container.stop_grace_period)
    assert full.task.container.HasField("dns_config")
    assert Condition.NONE == full.task.restart.condition
    assert 3 == full.task.restart.max_attempts
    assert 5 == times.seconds(full.task.restart.delay)
    assert 0 == full.update.parallelism
    assert 5 == times.seconds(full.update.monitor)
    assert defaults.update_config() == full.rollback
    assert full.task.HasField("resources")
    assert full.task.HasField("placement")


def test_interpolate_does_not_add_a_container():
    full = defaults.interpolate(api.ServiceSpec(task={"generic": {"kind": "thing"}}))
    assert "generic" == full.task.WhichOneof("runtime")
