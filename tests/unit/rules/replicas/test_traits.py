"""The traits of each setting, and the overlaps that they forbid."""

from itertools import count

import pytest

from swarmd import api
from swarmd.api.task_labels import TaskLabel
from swarmd.rules.replicas import overlap, traits
from swarmd.rules.replicas.overlap import Occasion
from swarmd.rules.settings.options import OPTIONS
from workers.manager.common.placement import local_data

BIND = {"container": {"mounts": [{"type": "BIND", "source": "/srv", "target": "/srv"}]}}
ALONE = "BY_DEFAULT HUNG CHILDREN"


def spec(fields=None, **values):
    result = api.ServiceSpec(**{"replicated": {"replicas": 1}, **(fields or {})})
    result.task.container.image = "host"
    for name, text in {"auto_port": "auto", **values}.items():
        result.annotations.labels[OPTIONS[name].label] = text
    return result


def forbidden(own):
    return {item.name for item in Occasion if not overlap.allows(item, own)}


def host_port(number):
    return {"endpoint": {"ports": [{"publish_mode": "HOST", "published_port": number}]}}


def test_every_option_declares_its_traits():
    assert [] == [name for name, option in OPTIONS.items() if option.traits is None]


@pytest.mark.parametrize(
    ("service", "expected"),
    [
        (spec(), ""),
        (spec(sandbox="true"), ""),
        (spec(auto_port=""), "BY_DEFAULT"),
        (spec({"replicated_job": {}}), ALONE),
        (spec({"task": BIND}), ALONE),
        (spec(writable_path="/srv"), ALONE),
        (spec(state_directory="db"), f"{ALONE} START_FIRST"),
        (spec(data_directory="true"), f"{ALONE} START_FIRST"),
        (spec(data_directory="true", shared_data="true"), ""),
        (spec(data_directory="true", sandbox="true"), f"{ALONE} START_FIRST"),
        (spec(data_directory="true", sandbox="true", shared_data="true"), ""),
        (spec({"task": BIND | {"placement": {"max_replicas": 1}}}), f"{ALONE} START_FIRST"),
        (spec({"task": BIND | {"placement": {"max_replicas": 2}}}), ALONE),
        (spec({"task": {"placement": {"max_replicas": 1}}}), ""),
        (spec(node_loss="never"), ALONE),
        (spec(node_loss="at-most-one"), f"{ALONE} START_FIRST"),
        (spec(runtime_directory="db"), "BY_DEFAULT HUNG"),
        (spec({"task": {"resources": {"reservations": {"nano_cpus": 1}}}}), "BY_DEFAULT"),
        (spec(host_port(0)), "BY_DEFAULT"),
        (spec(host_port(80)), "BY_DEFAULT HUNG"),
        (spec({"task": {"networks": [{"addresses": ["10.0.0.9"]}]}}), "HUNG"),
        (spec(auto_port="", private_network="true"), "CHILDREN"),
    ],
    ids=count(),
)
def test_settings(service, expected):
    assert forbidden(traits.of_spec(service)) == set(expected.split())


def test_what_the_scheduler_assigns():
    assert forbidden(traits.of_task(api.Task(volumes=[{}]))) == {"PREPARE", "HUNG"}
    TaskLabel.EXCLUSIVE.write(task := api.Task(), 0)
    assert forbidden(traits.of_task(task)) == {"START_FIRST", "HUNG"}


def test_writable_path_is_local_data():
    service = spec({"task": BIND}, writable_path="/srv,-/up,/run/a.sock", state_directory="db")
    assert traits.of_spec(service).local_data == ("/srv", "db", "/up")
    assert local_data.is_used_by(spec(writable_path="/up"))


def test_only_a_site_starts_first_by_default():
    sites = spec(), spec(domains="a.test"), spec(domains="a.test", auto_port="")
    assert list(map(overlap.suits_start_first, sites)) == [False, True, False]
    site = spec({"update": {"parallelism": 3}})
    overlap.set_order(site, "update", starts_first=False)
    overlap.set_order(site, "rollback", starts_first=True)
    assert site.update == api.UpdateConfig(parallelism=3, order="STOP_FIRST")
    assert site.rollback == api.UpdateConfig(parallelism=1, order="START_FIRST")


@pytest.mark.parametrize(
    ("grace", "volumes", "expected"), [(10, 0, False), (11, 0, True), (11, 1, False)]
)
def test_hung_task_is_replaced_only_in_a_long_grace_period(grace, volumes, expected):
    task = api.Task(
        spec={"container": {"stop_grace_period": {"seconds": grace}}}, volumes=[{}] * volumes
    )
    assert overlap.allows_early_replacement(task) is expected


def test_lock_needs_two_users_of_the_data_and_one_that_does_not_share_it():
    plain = traits.task_of(spec())
    data = traits.task_of(spec(data_directory="true", shared_data="true"))
    locked, one_off = (traits.task_of(spec(data_directory="true")) for _ in "ab")
    one_off.annotations.labels["swarmd.one-off"] = "service"
    pairs = (locked, data), (data, data), (locked, plain), (locked, one_off), (one_off, locked)
    assert [overlap.share_lock(*pair) for pair in pairs] == [True, False, False, False, False]
