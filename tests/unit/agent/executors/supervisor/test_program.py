"""Tests for validating task specs and converting them to program settings."""

import resource
import signal
from typing import Any

import pytest

from swarmd import api
from tests.support.objects import builders
from workers.agent.executors import MountedVolume
from workers.agent.executors.errors import RejectedError
from workers.agent.executors.supervisor import program
from workers.agent.executors.supervisor.account import Account
from workers.agent.executors.supervisor.lookup import TaskContext
from workers.agent.executors.supervisor.messages import Limits

ROOT = TaskContext(Account(uid=0, gid=0, groups=(0,), name="root", home="/root"))
Container = api.ContainerSpec


def make_task(container: api.ContainerSpec, **spec: Any) -> api.Task:
    service = builders.service(
        name="web", task_spec=api.TaskSpec(container=container, **spec), replicas=1
    )
    return builders.task(id="t1", service=service, slot=3, node_id="n1")


@pytest.mark.parametrize(
    ("field", "value"),
    [
        ("mounts", [api.Mount(target="/data")]),
        ("hostname", "other"),
        ("hosts", ["1.2.3.4 other"]),
        ("dns_config", Container.DNSConfig(nameservers=["1.2.3.4"])),
        ("tty", True),
        ("isolation", Container.Isolation.ISOLATION_PROCESS),
        ("sysctls", {"net.core.somaxconn": "1"}),
        ("capability_add", ["CAP_NET_ADMN"]),
        ("capability_drop", ["CAP_CHOW"]),
        ("oom_score_adj", 1001),
        ("dir", "relative/path"),
        ("env", ["A=\0"]),
    ],
)
def test_unsupported_field_is_rejected(field: str, value: Any) -> None:
    container = builders.container(**{field: value})
    with pytest.raises(RejectedError, match=rf"^{field}: "):
        program.check(make_task(container), container)


@pytest.mark.parametrize("field", ["credential_spec", "selinux_context", "seccomp", "apparmor"])
def test_container_privileges_are_rejected(field: str) -> None:
    container = builders.container()
    getattr(container.privileges, field).SetInParent()
    with pytest.raises(RejectedError, match=rf"^privileges.{field}: "):
        program.check(make_task(container), container)


def attachment(name: str, driver: str) -> api.NetworkAttachment:
    network = api.Network(
        spec=api.NetworkSpec(annotations=api.Annotations(name=name)),
        driver_state=api.Driver(name=driver),
    )
    return api.NetworkAttachment(network=network)


def test_only_host_and_swarmd_networks_are_allowed() -> None:
    task = make_task(builders.container())
    task.networks.extend([attachment("host", "host"), attachment("front", "swarmd")])
    program.check(task, task.spec.container)
    task.networks.append(attachment("back", "overlay"))
    with pytest.raises(RejectedError, match=r"^networks: back: "):
        program.check(task, task.spec.container)


@pytest.mark.parametrize("field", ["swap_bytes", "memory_swappiness"])
def test_swap_settings_are_rejected(field: str) -> None:
    container = builders.container()
    task = make_task(container)
    getattr(task.spec.resources, field).value = 1
    with pytest.raises(RejectedError, match=rf"^resources.{field}: "):
        program.check(task, container)


def test_allocated_port_is_in_environment_and_status() -> None:
    container = builders.container(env=["PORT=8080"])
    task = make_task(container)
    for published in (8080, 8081):  # Both map to the same target port.
        task.endpoint.ports.add(name="http", target_port=80, published_port=published)
    assert "20001" == program.environment(task, container, ROOT, port=20001)["PORT"]
    (port,) = program.port_status(task, 20001).ports
    assert ("http", 80, 20001) == (port.name, port.target_port, port.published_port)
    assert None is program.port_status(task, 0)


def test_unsupported_log_driver_is_rejected() -> None:
    container = builders.container()
    with pytest.raises(
        RejectedError, match=r"^log_driver: gelf is not supported for host processes"
    ):
        program.check(make_task(container, log_driver=api.Driver(name="gelf")), container)


@pytest.mark.parametrize(("image", "accepted"), [("host", True), ("nginx", False), ("", False)])
def test_only_the_host_image_is_accepted(image: str, accepted: bool) -> None:
    assert accepted == program.accepts(make_task(builders.container(image=image)))


def test_program_name_contains_service_slot_and_task() -> None:
    assert ("web", "3.t1") == program.names(make_task(builders.container()))


def test_global_task_name_contains_the_node_id() -> None:
    task = make_task(builders.container())
    task.slot = 0
    task.service_annotations.name = "a b:c"
    assert ("a_b_c", "n1.t1") == program.names(task)


def test_spec_overrides_the_default_environment() -> None:
    container = builders.container(env=["PATH=/opt", "A=", "B=x=y", "USER", "=z"])
    environment = program.environment(make_task(container), container, ROOT)
    expected = {"PATH": "/opt", "HOME": "/root", "LOGNAME": "root", "A": "", "B": "x=y"}
    assert expected | {"XDG_SESSION_CLASS": "none"} == environment


def test_generic_resource_variables_match_docker() -> None:
    container = builders.container()
    task = make_task(container)
    for value in ("u1", "u2"):
        named = api.NamedGenericResource(kind="gpu", value=value)
        task.assigned_generic_resources.add(named_resource_spec=named)
    assert "u1,u2" == program.environment(task, container, ROOT)["DOCKER_RESOURCE_GPU"]


@pytest.mark.parametrize(
    ("name", "number"),
    [
        ("", signal.SIGTERM),
        ("SIGQUIT", signal.SIGQUIT),
        ("usr1", signal.SIGUSR1),
        ("9", signal.SIGKILL),
        ("SIGRTMIN+3", signal.SIGRTMIN + 3),
        ("RTMAX-1", signal.SIGRTMAX - 1),
    ],
)
def test_stop_signal_by_name_or_number(name: str, number: int) -> None:
    assert number == program.stop_signal(name)


@pytest.mark.parametrize("name", ["SIGNONE", "0", "99", "RTMIN+99", "_DFL"])
def test_invalid_signal_is_rejected(name: str) -> None:
    with pytest.raises(RejectedError, match=r"^stop_signal: there is no signal "):
        program.stop_signal(name)


def test_hard_ulimit_defaults_to_soft() -> None:
    container = builders.container(ulimits=[Container.Ulimit(name="nofile", soft=64)])
    assert [(resource.RLIMIT_NOFILE, 64, 64)] == program.rlimits(container)


@pytest.mark.parametrize(
    ("name", "soft", "hard"), [("nosuch", 1, 1), ("nofile", 2, 1), ("nofile", -1, 1)]
)
def test_invalid_ulimit_is_rejected(name: str, soft: int, hard: int) -> None:
    container = builders.container(ulimits=[Container.Ulimit(name=name, soft=soft, hard=hard)])
    with pytest.raises(RejectedError, match=r"^ulimits: "):
        program.rlimits(container)


def test_limits_are_converted_to_cpus_and_bytes() -> None:
    container = builders.container(pidsLimit=9)
    requested = api.ResourceRequirements(
        limits=api.Resources(nano_cpus=1_500_000_000, memory_bytes=7)
    )
    task = make_task(container, resources=requested)
    assert Limits(cpus=1.5, memory_bytes=7, pids=9) == program.limits(task, container, {})


def test_unenforceable_limit_is_rejected() -> None:
    container = builders.container(pidsLimit=9)
    with pytest.raises(RejectedError, match=r"^pids limit: not mounted"):
        program.limits(make_task(container), container, {"pids": "not mounted"})
    with pytest.raises(RejectedError, match=r"requires swarmd to run as root \(/sys"):
        program.limits(make_task(container), container, {"pids": "/sys/x: Permission denied"})


def test_task_without_limits_needs_no_cgroups() -> None:
    container = builders.container()
    assert Limits() == program.limits(make_task(container), container, {"pids": "no", "cpu": "no"})


@pytest.mark.parametrize(
    ("options", "expected"),
    [
        ({}, (10 << 20, 3)),
        ({"max-size": "4k", "max-file": "3"}, (4096, 2)),
        ({"max-size": "2MB"}, (2 << 20, 3)),
        ({"max-size": "1.5m"}, (3 << 19, 3)),
        ({"max-size": "10 MiB"}, (10 << 20, 3)),
        ({"max-size": "100", "max-file": "1"}, (100, 0)),
        ({"max-size": "1k", "max-file": "100"}, (1024, 99)),
        ({"max-size": "1k", "max-file": "1000"}, (10240, 99)),  # Same total size in fewer files.
    ],
)
def test_docker_log_rotation_options(options: dict[str, str], expected: tuple[int, int]) -> None:
    assert expected == program.rotation(api.Driver(options=options))


@pytest.mark.parametrize(
    "options",
    [
        {"max-size": "big"},
        {"max-size": "0"},
        {"max-file": "0"},
        {"max-file": "\u00b2"},
        {"max-file": "9" * 5000},
    ],
)
def test_invalid_log_rotation_is_rejected(options: dict[str, str]) -> None:
    with pytest.raises(RejectedError, match=r"^log_driver: "):
        program.rotation(api.Driver(options=options))


def volume_mounts(*targets: str) -> api.ContainerSpec:
    mounts = [{"type": api.Mount.CLUSTER, "source": "data", "target": target} for target in targets]
    return builders.container(mounts=mounts)


def test_cluster_volume_mounts() -> None:
    container = volume_mounts("/a", "/b")
    container.mounts[1].readonly = True
    program.check(make_task(container), container)
    volumes = [MountedVolume("/csi/1"), MountedVolume("/csi/2")]
    expected = [("/csi/1", "/a", False), ("/csi/2", "/b", True)]
    assert expected == program.mounts(container, volumes, uid=0)


@pytest.mark.parametrize(
    ("target", "count", "uid", "reason"),
    [
        ("data", 1, 0, "data: the target is not an absolute path"),
        ("/", 1, 0, "/: the target is not an absolute path"),
        ("/d", 0, 0, "/d: no volume is assigned to this mount"),
        ("/d", 1, 7, "/d: mounting a volume requires root, .* supervisord runs as user 7"),
    ],
)
def test_invalid_volume_mount_is_rejected(target: str, count: int, uid: int, reason: str) -> None:
    with pytest.raises(RejectedError, match=f"^mounts: {reason}$"):
        program.mounts(volume_mounts(target), [MountedVolume("/csi/1")] * count, uid)
