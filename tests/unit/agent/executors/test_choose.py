"""Tests for engine detection and task routing."""

import socket
from pathlib import Path
from random import Random

import pytest

from swarmd import api
from swarmd.errors import CannotBootError, UnavailableError
from swarmd.state.state_dir import StateDir
from tests.fakes.clock import FakeClock
from tests.fakes.executor import FakeExecutor
from tests.support.objects import builders
from workers.agent.executors import Dependencies
from workers.agent.executors import choose as choose_module
from workers.agent.executors.choose import Engines, choose_engines
from workers.agent.executors.errors import RejectedError


@pytest.fixture
def host() -> FakeExecutor:
    return FakeExecutor(FakeClock())


def route(engines: Engines, spec: api.TaskSpec) -> object:
    task = builders.task(spec=spec)
    return engines.controller(task, Dependencies(), Path("unused"))


def test_task_is_routed_to_the_accepting_engine(host) -> None:
    other = FakeExecutor(FakeClock(), image="nginx")
    engines = Engines([host, other])
    controller = route(engines, api.TaskSpec(container=builders.container(image="nginx")))
    assert other is controller.executor


ATTACHMENT = api.NetworkAttachmentSpec(container_id="c")
NO_DOCKER = "this node has no Docker engine"


@pytest.mark.parametrize(
    ("spec", "reason"),
    [
        (
            api.TaskSpec(container=builders.container(image="nginx")),
            f"{NO_DOCKER}: image nginx cannot run here",
        ),
        (
            api.TaskSpec(attachment=ATTACHMENT),
            f"{NO_DOCKER}: network attachments cannot run here",
        ),
        (
            api.TaskSpec(generic=api.GenericRuntimeSpec(kind="plugin")),
            "this node has no engine for tasks of kind plugin",
        ),
    ],
)
def test_task_without_an_engine_is_rejected(host, spec, reason) -> None:
    with pytest.raises(RejectedError) as caught:
        route(Engines([host]), spec)
    assert f"{reason}; engines: supervisor" == str(caught.value)


def test_rejection_reports_that_there_are_no_engines() -> None:
    with pytest.raises(RejectedError, match=r"no supervisor engine.*engines: none"):
        route(Engines([]), api.TaskSpec(container=builders.container()))


async def test_describe_skips_an_unreachable_engine(host) -> None:
    broken = FakeExecutor(FakeClock())
    broken.describe_fails = UnavailableError("no answer")
    description = api.NodeDescription(hostname="h")
    await Engines([broken, host]).describe(description)
    assert ["supervisor", "node.job-guard"] == [item.name for item in description.engine.plugins]


def choose(*addresses: str, root: Path) -> Engines:
    return choose_engines(addresses, StateDir(root), FakeClock(), Random(0))


async def test_supervisor_engine_is_the_default(tmp_path: Path) -> None:
    assert ["supervisor"] == choose(root=tmp_path).names
    assert ["supervisor"] == choose("supervisor://", "supervisor://", root=tmp_path).names


async def test_unix_and_tcp_addresses_select_docker(tmp_path) -> None:
    engines = choose("unix:///run/docker.sock", "tcp://10.0.0.1:2375", root=tmp_path)
    assert ["docker", "docker"] == engines.names


def test_local_docker_engine_is_detected_and_remembered(monkeypatch, tmp_path) -> None:
    path = tmp_path / "docker.sock"
    monkeypatch.setattr(choose_module, "_DOCKER_SOCKET", path)
    assert ["supervisor"] == choose(root=tmp_path).names
    with socket.socket(socket.AF_UNIX) as listener:
        listener.bind(str(path))
        assert ["supervisor", "docker"] == choose(root=tmp_path).names
    path.unlink()
    assert ["supervisor", "docker"] == choose(root=tmp_path).names, "Docker may start later"


def test_adopt_is_forwarded_to_engines_that_support_it(host) -> None:
    adopted = []
    host.adopt = adopted.append
    Engines([host, FakeExecutor(FakeClock())]).adopt(["t1"])
    assert [["t1"]] == adopted


@pytest.mark.parametrize("address", ["podman://x", "nonsense", "/var/run/docker.sock"])
def test_unknown_scheme_is_rejected(tmp_path: Path, address) -> None:
    with pytest.raises(CannotBootError, match="unknown scheme"):
        choose(address, root=tmp_path)
