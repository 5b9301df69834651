"""Tests for the settings that a deployment keeps from an existing service."""

from swarmd import api
from swarmd.ctl.stacks.deploy import desired_spec


def make_spec(image: str = "nginx", credentials: str = "", forced: int = 0) -> api.ServiceSpec:
    spec = api.ServiceSpec()
    spec.task.container.image = image
    spec.task.force_update = forced
    if credentials:
        spec.task.container.pull_options.registry_auth = credentials
    return spec


def test_force_counter_and_credentials_are_preserved():
    current = api.Service(spec=make_spec(credentials="login", forced=3))
    assert current.spec == desired_spec(make_spec(), current, "")
    assert make_spec("redis", "login", 3) == desired_spec(make_spec("redis"), current, "")


def test_new_credentials_replace_old_credentials():
    current = api.Service(spec=make_spec(credentials="old"))
    assert make_spec(credentials="new") == desired_spec(make_spec(), current, "new")
    assert make_spec(credentials="new") == desired_spec(make_spec(), None, "new")
