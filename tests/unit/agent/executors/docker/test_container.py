"""Tests for converting spec fields to an Engine API container configuration."""

from typing import Any

import pytest

from swarmd import api
from swarmd.rules.scheduling import resources
from tests.support.objects import builders
from workers.agent.executors.docker import container
from workers.agent.executors.errors import RejectedError

_Privileges = api.Privileges


def config(spec: Any = None, task: Any = None, **fields: Any) -> dict[str, Any]:
    container_spec = builders.container(**{"image": "busybox", "command": (), **fields})
    service = builders.service(
        name="web", task_spec=api.TaskSpec(container=container_spec, **(spec or {}))
    )
    built = builders.task(service=service, slot=3, node_id="n1", id="t1", **(task or {}))
    return container.config(built, built.spec.container, "me")


SECOND = 10**9
CHECK = {"Test": ["CMD", "true"]}


@pytest.mark.parametrize(
    ("own", "inherited", "expected"),
    [
        (None, CHECK, (30, 1)),
        (None, CHECK | {"Interval": 60 * SECOND}, (60, 1)),
        ({"test": ["CMD", "true"], "interval": {"seconds": 10}}, None, (10, 1)),
        ({"interval": {"seconds": 10}}, CHECK | {"StartPeriod": 99 * SECOND}, (0, 0)),
        ({"test": ["NONE"]}, CHECK, (0, 0)),
        (None, None, (0, 0)),
    ],
)
def test_first_health_check_does_not_wait_for_the_interval(own, inherited, expected):
    body = config(healthcheck=own)
    container.check_early(body, {"Config": {"Healthcheck": inherited}})
    check = body.get("Healthcheck", {})
    assert expected == tuple(check.get(key, 0) / SECOND for key in ("StartPeriod", "StartInterval"))


def host_config(**fields: Any) -> dict[str, Any]:
    return config(**fields)["HostConfig"]


def rejection(**fields: Any) -> str:
    with pytest.raises(RejectedError) as caught:
        config(**fields)
    return str(caught.value)


@pytest.mark.parametrize(
    ("image", "full"),
    [
        ("busybox", "busybox:latest"),
        ("busybox:1", "busybox:1"),
        ("reg:5000/a/b", "reg:5000/a/b:latest"),
        ("busybox@sha256:" + "a" * 64, "busybox@sha256:" + "a" * 64),
        ("sha256:" + "a" * 64, "sha256:" + "a" * 64),
        ("b" * 64, "b" * 64),
    ],
)
def test_image_tag_defaults_to_latest(image: str, full: str) -> None:
    assert full == config(image=image)["Image"]


@pytest.mark.parametrize(
    ("fields", "name", "expected"),
    [
        ({"command": ["a", "b"]}, "Entrypoint", ["a", "b"]),
        ({"args": ["c"]}, "Cmd", ["c"]),
        ({"hostname": "h"}, "Hostname", "h"),
        ({"dir": "/d"}, "WorkingDir", "/d"),
        ({"user": "1:2"}, "User", "1:2"),
        ({"tty": True}, "Tty", True),
        ({"open_stdin": True}, "OpenStdin", True),
        ({"stop_signal": "SIGUSR1"}, "StopSignal", "SIGUSR1"),
        ({"stop_grace_period": {"seconds": 2, "nanos": 1}}, "StopTimeout", 3),
        ({}, "StopTimeout", 10),
        ({"env": ["A=1"]}, "Env", ["A=1"]),
        (
            {
                "env": ["A=1"],
                "task": {"assigned_generic_resources": [resources.discrete("fpga", 2)]},
            },
            "Env",
            ["A=1", "DOCKER_RESOURCE_FPGA=2"],
        ),
        (
            {
                "healthcheck": {
                    "test": ["CMD", "x"],
                    "interval": {"seconds": 1},
                    "timeout": {"nanos": 5},
                    "start_period": {"seconds": 2},
                    "retries": 4,
                }
            },
            "Healthcheck",
            {
                "Test": ["CMD", "x"],
                "Interval": 1_000_000_000,
                "Timeout": 5,
                "StartPeriod": 2_000_000_000,
                "Retries": 4,
            },
        ),
    ],
)
def test_container_config(fields: dict[str, Any], name: str, expected: Any) -> None:
    assert expected == config(**fields)[name]


@pytest.mark.parametrize("name", ["Entrypoint", "Cmd", "StopSignal", "Healthcheck"])
def test_unset_fields_use_image_defaults(name: str) -> None:
    assert name not in config()


@pytest.mark.parametrize(
    ("fields", "name", "expected"),
    [
        ({"groups": ["g", "7"]}, "GroupAdd", ["g", "7"]),
        ({"read_only": True}, "ReadonlyRootfs", True),
        ({"init": {"value": True}}, "Init", True),
        ({"init": {"value": False}}, "Init", False),
        ({"isolation": 1}, "Isolation", "process"),
        ({"isolation": 2}, "Isolation", "hyperv"),
        ({"sysctls": {"a.b": "1"}}, "Sysctls", {"a.b": "1"}),
        ({"capability_add": ["CAP_A"]}, "CapAdd", ["CAP_A"]),
        ({"capability_drop": ["ALL"]}, "CapDrop", ["ALL"]),
        ({"oom_score_adj": -5}, "OomScoreAdj", -5),
        ({"pidsLimit": 9}, "PidsLimit", 9),
        ({"hosts": ["10.0.0.1 a b", "::1 c"]}, "ExtraHosts", ["a:10.0.0.1", "b:10.0.0.1", "c:::1"]),
        ({"dns_config": {"nameservers": ["1.1.1.1"]}}, "Dns", ["1.1.1.1"]),
        ({"dns_config": {"search": ["x"]}}, "DnsSearch", ["x"]),
        ({"dns_config": {"options": ["y"]}}, "DnsOptions", ["y"]),
        (
            {"ulimits": [{"name": "nofile", "soft": 1, "hard": -1}]},
            "Ulimits",
            [{"Name": "nofile", "Soft": 1, "Hard": -1}],
        ),
        (
            {"spec": {"log_driver": {"name": "local", "options": {"a": "b"}}}},
            "LogConfig",
            {"Type": "local", "Config": {"a": "b"}},
        ),
        (
            {"task": {"log_driver": {"name": "of-the-cluster"}}},
            "LogConfig",
            {"Type": "of-the-cluster", "Config": {}},
        ),
    ],
)
def test_host_config(fields: dict[str, Any], name: str, expected: Any) -> None:
    assert expected == host_config(**fields)[name]


@pytest.mark.parametrize("name", ["Init", "Isolation", "LogConfig", "Memory", "NanoCpus"])
def test_unset_fields_use_engine_defaults(name: str) -> None:
    assert name not in host_config()


@pytest.mark.parametrize(
    ("privileges", "expected"),
    [
        ({}, []),
        ({"no_new_privileges": True}, ["no-new-privileges=true"]),
        ({"seccomp": {"mode": _Privileges.SeccompOpts.DEFAULT}}, []),
        ({"seccomp": {"mode": _Privileges.SeccompOpts.UNCONFINED}}, ["seccomp=unconfined"]),
        (
            {"seccomp": {"mode": _Privileges.SeccompOpts.CUSTOM, "profile": b"{}"}},
            ["seccomp={}"],
        ),
        ({"apparmor": {"mode": _Privileges.AppArmorOpts.DISABLED}}, ["apparmor=unconfined"]),
        ({"selinux_context": {"disable": True}}, ["label=disable"]),
        (
            {"selinux_context": {"user": "u", "role": "r", "type": "t", "level": "l"}},
            ["label=user:u", "label=role:r", "label=level:l", "label=type:t"],
        ),
        ({"credential_spec": {"file": "f"}}, ["credentialspec=file://f"]),
        ({"credential_spec": {"registry": "k"}}, ["credentialspec=registry://k"]),
    ],
)
def test_privileges_map_to_security_options(
    privileges: dict[str, Any], expected: list[str]
) -> None:
    assert expected == host_config(privileges=privileges)["SecurityOpt"]


@pytest.mark.parametrize(
    ("requested", "expected"),
    [
        ({"limits": {"nano_cpus": 5}}, {"NanoCpus": 5}),
        ({"limits": {"memory_bytes": 8 << 20}}, {"Memory": 8 << 20}),
        (
            {"limits": {"memory_bytes": 8 << 20}, "swap_bytes": {"value": 1 << 20}},
            {"Memory": 8 << 20, "MemorySwap": 9 << 20},
        ),
        (
            {"limits": {"memory_bytes": 8 << 20}, "swap_bytes": {"value": -1}},
            {"Memory": 8 << 20, "MemorySwap": -1},
        ),
        ({"memory_swappiness": {"value": 0}}, {"MemorySwappiness": 0}),
        ({"reservations": {"memory_bytes": 7 << 20}}, {"MemoryReservation": 7 << 20}),
        ({"reservations": {"memory_bytes": 1 << 20}}, {}),  # Below the 6 MiB minimum.
        (
            {"limits": {"memory_bytes": 8 << 20}, "reservations": {"memory_bytes": 9 << 20}},
            {"Memory": 8 << 20},
        ),
    ],
)
def test_resource_limits(requested: dict[str, Any], expected: dict[str, int]) -> None:
    names = ("NanoCpus", "Memory", "MemorySwap", "MemorySwappiness", "MemoryReservation")
    actual = host_config(spec={"resources": requested})
    assert expected == {name: actual[name] for name in names if name in actual}


def test_system_labels_take_precedence() -> None:
    labels = config(labels={"com.docker.swarm.task.id": "other", "mine": "1"})["Labels"]
    assert ("t1", "1", "me") == (
        labels["com.docker.swarm.task.id"],
        labels["mine"],
        labels[container.OWNER_LABEL],
    )


def test_global_task_name_contains_the_node_id() -> None:
    task = builders.task(service=builders.service(name="web"), slot=0, node_id="n1", id="t1")
    assert "web.n1.t1" == container.name(task)


@pytest.mark.parametrize(
    ("fields", "expected"),
    [
        ({"hosts": ["alone"]}, "hosts: 'alone' must be an IP address followed by hostnames"),
        (
            {"privileges": {"credential_spec": {"config": "c"}}},
            "privileges.credential_spec: cannot be read from a config here",
        ),
        (
            {"spec": {"resources": {"swap_bytes": {"value": 1}}}},
            "resources.swap_bytes: requires a memory limit",
        ),
    ],
)
def test_invalid_fields_are_rejected(fields: dict[str, Any], expected: str) -> None:
    assert expected == rejection(**fields)


# Networks


def attachment(name: str, driver: str = "", *, predefined: bool = False) -> Any:
    labels = {"com.docker.swarm.predefined": "true"} if predefined else {}
    network = builders.network(name, labels=labels)
    network.driver_state.name = driver
    return {"network": network}


@pytest.mark.parametrize(
    ("networks", "mode"),
    [
        ([], "default"),
        ([attachment("host", "host", predefined=True)], "host"),
        ([attachment("bridge", "bridge", predefined=True)], "bridge"),
        ([attachment("none", "null", predefined=True)], "none"),
        ([attachment("direct", "host")], "host"),
    ],
)
def test_local_networks_set_the_network_mode(networks: list[Any], mode: str) -> None:
    assert mode == host_config(task={"networks": networks})["NetworkMode"]


@pytest.mark.parametrize(
    ("networks", "expected"),
    [
        ([attachment("ingress", "overlay")], "networks: ingress (overlay): containers on this"),
        ([attachment("br0", "bridge")], "networks: br0 (bridge): containers on this"),
        (
            [attachment("host", "host"), attachment("none", "null", predefined=True)],
            "networks: host and none cannot be combined",
        ),
    ],
)
def test_unsupported_networks_are_rejected(networks: list[Any], expected: str) -> None:
    assert rejection(task={"networks": networks}).startswith(expected)


def test_unattached_network_is_rejected() -> None:
    message = rejection(spec={"networks": [{"target": "back"}]})
    assert "networks: back: not attached to this node" == message
