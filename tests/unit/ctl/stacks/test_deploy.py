"""Tests for the settings that a deployment keeps from an existing service."""

import pytest

from swarmd import api
from swarmd.ctl.stacks import deploy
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


@pytest.mark.parametrize(
    ("policy", "expected"), [("always", ["nginx", "redis"]), ("changed", ["redis"]), ("never", [])]
)
async def test_policy_selects_the_images_to_resolve(monkeypatch, policy, expected):
    def labelled(image, digest=""):
        spec = make_spec(image + digest)
        spec.annotations.labels[deploy.STACK_IMAGE] = image
        return spec

    async def pin_images(changes):
        resolved.extend(spec.task.container.image for spec, _ in changes)

    resolved, digest = [], "@sha256:" + "a" * 64
    monkeypatch.setattr(deploy, "pin_images", pin_images)
    desired = {"same": labelled("nginx"), "changed": labelled("redis")}
    existing = {name: api.Service(spec=labelled("nginx", digest)) for name in desired}
    await deploy._pin_images(desired, existing, policy)
    assert resolved == expected
    assert desired["same"].task.container.image.endswith(digest) == (policy != "always")
