"""The comparison of service specs."""

import pytest

from swarmd import api
from swarmd.rules import defaults
from swarmd.rules.releases import revisions, spec_diff


def spec(container=None, task=None, **fields):
    container = {"image": "app:1", **(container or {})}
    return api.ServiceSpec(task={"container": container, **(task or {})}, **fields)


def secret(name, **file):
    return {"secrets": [{"secret_id": name, "secret_name": name, "file": {"name": "key", **file}}]}


@pytest.mark.parametrize(
    ("old", "new", "expected"),
    [
        (spec(), spec({"image": "app:2"}), ("image", "app:1", "app:2")),
        (spec(), spec({"args": ["a b", "c"]}), ("args", None, "'a b' c")),
        (spec({"env": ["A=1", "B=2"]}), spec({"env": ["B=2"]}), ("env A", "(hidden)", None)),
        (spec(secret("key")), spec(secret("key.2")), ("secret key", "key", "key.2")),
        (spec(secret("key")), spec(secret("key", uid="7")), ("secret key file.uid", None, "7")),
        (
            spec(secret("key", mode=0o444)),
            spec(secret("key", mode=0o400)),
            ("secret key file.mode", "0444", "0400"),
        ),
        (spec(), spec(task={"restart": {}}), ("restart.condition", "any", "none")),
        (spec(), spec({"stop_grace_period": {}}), ("stop_grace_period", "10s", "0s")),
        (spec(), spec({"init": {}}), ("init", None, "false")),
        (spec(), spec(update={}), ("update.parallelism", "1", "0")),
        (spec(), spec(annotations={"labels": {"swarmd.umask": "077"}}), ("umask", None, "077")),
        (spec(), spec({"sysctls": {"a": "1"}}), ("sysctls a", None, "1")),
        (
            spec(),
            spec(endpoint={"ports": [{"target_port": 80}]}),
            ("endpoint.ports", None, "target_port: 80"),
        ),
    ],
    ids=lambda value: value[0] if isinstance(value, tuple) else "",
)
def test_difference(old, new, expected):
    assert [expected] == [(item.name, item.old, item.new) for item in spec_diff.compare(old, new)]


@pytest.mark.parametrize("image", ["host", "app:1"])
def test_explicit_defaults_and_order_make_no_difference(image):
    old = spec({"image": image, "env": ["A=1", "B=2"]})
    new = defaults.interpolate(spec({"image": image, "env": ["B=2", "A=1"]}, endpoint={}))
    assert [] == spec_diff.compare(old, new)


def test_private_values_are_hidden():
    old, new = (
        spec({"env": [f"KEY={text}"], "pull_options": {"registry_auth": text}})
        for text in ("private1", "private2")
    )
    assert 2 == len(spec_diff.compare(old, new))
    assert "private" not in str(spec_diff.compare(old, new))


@pytest.mark.parametrize(("image", "expected"), [("r.test/app:2", "new"), ("s.test/app:2", "old")])
def test_restored_spec_has_the_latest_credentials_of_its_registry(image, expected):
    old = spec({"image": "r.test/app:1", "pull_options": {"registry_auth": "old"}})
    current = spec({"image": image, "pull_options": {"registry_auth": "new"}})
    restored = revisions.restored_spec(old, api.Service(spec=current))
    assert expected == restored.task.container.pull_options.registry_auth


def test_name_of_a_supervisor_program_is_not_hidden_in_its_command():
    container = {"env": ["SUPERVISOR_GROUP_NAME=migrate", "KEY=s3cret-key"]}
    old = api.ServiceSpec(task={"container": container})
    new = api.ServiceSpec(task={"container": container | {"args": ["./migrate", "s3cret-key"]}})
    assert ["./migrate ***"] == [change.new for change in spec_diff.compare(old, new)]
