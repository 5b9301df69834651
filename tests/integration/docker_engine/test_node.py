"""Tests for a node that runs both containers and host processes."""

import os
import signal
import subprocess
from collections.abc import Iterator

import psutil
import pytest
from docker import APIClient

from swarmd import api
from swarmd.ctl.stacks import local_images
from swarmd.state.state_dir import StateDir
from tests.support.nodes.cluster import RealNode, wait
from tests.support.nodes.shell import Shell
from tests.support.objects import builders
from tests.support.servers.docker_engine import (
    IMAGE,
    Dockerd,
    config_file,
    remove_task_files,
    secret_file,
)

pytestmark = pytest.mark.timeout(120)

HOST_MODE = api.PortConfig.PublishMode.HOST


@pytest.fixture(scope="module")
def shared_node(dockerd: Dockerd) -> Iterator[RealNode]:
    with RealNode("--engine-addr=supervisor://", f"--engine-addr={dockerd.address}") as running:
        running.run()
        yield running
        remove_task_files(StateDir(running.state_dir))


@pytest.fixture
def node(shared_node: RealNode) -> Iterator[RealNode]:
    """Provide the shared node, and remove its services after the test."""
    yield shared_node
    for service in shared_node.call("ListServices", api.ListServicesRequest()).services:
        shared_node.remove_service(service.id)


def create(node: RealNode, name: str, **fields: object) -> api.Service:
    spec = builders.service(name=name, **fields).spec
    return create_from(node, spec)


def create_from(node: RealNode, spec: api.ServiceSpec) -> api.Service:
    return node.call("CreateService", api.CreateServiceRequest(spec=spec)).service


def busybox(*command: str, **fields: object) -> dict[str, object]:
    grace = {"stop_grace_period": {"seconds": 1}}
    return {
        "container_spec": builders.container(
            **{"image": IMAGE, "command": command, **grace, **fields}
        )
    }


def containers(dockerd: Dockerd, service: api.Service) -> list[dict[str, object]]:
    label = f"com.docker.swarm.service.id={service.id}"
    client = dockerd.client()
    try:
        return client.containers(all=True, filters={"label": [label]})
    finally:
        client.close()


def wait_running(node: RealNode, service: api.Service, count: int) -> list[api.Task]:
    def running_tasks() -> list[api.Task]:
        tasks = node.tasks(service.id)
        return [task for task in tasks if task.status.state == api.TaskState.RUNNING]

    wait(lambda: len(running_tasks()) == count, f"{count} running")
    return running_tasks()


def test_containers_and_host_processes_run_side_by_side(node: RealNode, dockerd: Dockerd) -> None:
    container_service = create(node, "boxed", replicas=2, **busybox("sleep", "1000"))
    host_service = create(node, "host", replicas=1)
    tasks = wait_running(node, container_service, 2)
    wait_running(node, host_service, 1)
    listed = containers(dockerd, container_service)
    assert {task.status.container.container_id for task in tasks} == {
        container["Id"] for container in listed
    }
    assert [] == containers(dockerd, host_service)
    node.remove_service(container_service.id)
    wait(lambda: not containers(dockerd, container_service), "the containers to be removed")


def test_restarted_agent_adopts_its_containers(node: RealNode, dockerd: Dockerd) -> None:
    service = create(node, "boxed", replicas=2, **busybox("sleep", "1000"))
    before = {task.id: task.status.container.pid for task in wait_running(node, service, 2)}
    agent = node.worker_pid("agent")
    os.kill(agent, signal.SIGKILL)
    node.wait_ready(without=agent)
    after = {task.id: task.status.container.pid for task in wait_running(node, service, 2)}
    assert before == after
    assert 2 == len(containers(dockerd, service))


def test_allocated_host_ports_are_reported(node: RealNode) -> None:
    spec = builders.service(name="web", **busybox("sleep", "1000")).spec
    spec.endpoint.ports.add(target_port=80, publish_mode=HOST_MODE)
    service = create_from(node, spec)
    (task,) = wait_running(node, service, 1)
    (port,) = task.status.port_status.ports
    assert (80, HOST_MODE) == (port.target_port, port.publish_mode)
    assert port.published_port > 1024


def test_secrets_and_configs_reach_containers(node: RealNode, dockerd: Dockerd) -> None:
    secret = node.call(
        "CreateSecret", api.CreateSecretRequest(spec=builders.secret("key", data=b"hush").spec)
    ).secret
    config = node.call(
        "CreateConfig", api.CreateConfigRequest(spec=builders.config("conf", data=b"x").spec)
    ).config
    secret.spec.annotations.name, config.spec.annotations.name = "key", "conf"
    command = 'echo "secret=$(cat /run/secrets/key) config=$(cat /conf)"; exec sleep 1000'
    service = create(
        node,
        "web",
        **busybox(
            "sh", "-c", command, secrets=[secret_file(secret)], configs=[config_file(config)]
        ),
    )
    (task,) = wait_running(node, service, 1)
    container_id = task.status.container.container_id
    with dockerd.client() as client:
        wait(lambda: client.logs(container_id), "the container's output")
        assert client.logs(container_id) == b"secret=hush config=x\n"


def test_pull_error_is_reported_in_the_task_status(node: RealNode) -> None:
    spec = busybox("true", image="127.0.0.1:1/none")
    service = create(node, "web", **spec)

    def errors() -> set[str]:
        return {task.status.err for task in node.tasks(service.id)}

    wait(lambda: any("127.0.0.1:1/none:latest" in error for error in errors()), "the pull error")


def test_container_is_signalled_and_reloaded_in_place(node: RealNode) -> None:
    def ctl(*args: str) -> str:
        result = node.ctl(*args)
        assert 0 == result.returncode, result.stderr
        return result.stdout

    def wait_output(*expected: str) -> None:
        wait(
            lambda: list(expected) == ctl("service", "logs", "--raw", "site").split(), "output", 90
        )

    for name, text in (("first", "a-long-text"), ("second", "short"), ("key", "hush")):
        (node.root / name).write_text(f"{text}\n")
        ctl("config", "create", name, str(node.root / name))
    script = "trap 'cat /site /key' HUP; echo ready; while :; do sleep 0.1; done"
    flags = "--name site --reload-signal HUP --stop-grace-period 1s --update-monitor 1ms"
    configs = "--config source=first,target=/site --config key"
    service_id = ctl(*f"service create -q {flags} {configs} {IMAGE} sh -c".split(), script).strip()
    before = node.running(service_id)
    wait_output("ready")
    ctl("service", "signal", "HUP", "site")
    wait_output("ready", "a-long-text", "hush")
    change = ("--config-rm", "first", "--config-add", "source=second,target=/site")
    ctl("service", "update", *change, "site")
    wait_output("ready", "a-long-text", "hush", "short", "hush")
    assert before == node.running(service_id)


def test_api_1_52_has_swap_limits_and_disk_usage_with_any_engine(node: RealNode) -> None:
    resources = {"Limits": {"MemoryBytes": 64 << 20}, "SwapBytes": 32 << 20}
    template = {"ContainerSpec": {"Image": IMAGE}, "Resources": resources}
    with APIClient(f"unix://{node.root}/swarmd-docker.sock", version="1.52") as client:
        client.create_service(template, name="swap", mode={"Replicated": {"Replicas": 0}})
        assert resources == client.inspect_service("swap")["Spec"]["TaskTemplate"]["Resources"]
        assert len(client.images()) == client.df()["ImageUsage"]["TotalCount"]


def test_daily_commands_control_a_container(node: RealNode):
    flags = ("--name=box", "--update-monitor=100ms", "--stop-signal=KILL")
    node.ctl("service", "create", *flags, IMAGE, "sh", "-c", "echo up; sleep 999")
    assert node.ctl("restart", "box").stdout.startswith("Restarted box")
    wait(lambda: "| up" in node.swarmd("status", "box").stdout, "the output")
    assert node.swarmd("stop", "box").returncode == 0
    status = node.swarmd("status", "box")
    assert (3, True) == (status.returncode, f"Image     {IMAGE}" in status.stdout)


def test_copied_state_directory_leaves_the_containers_alone(dockerd: Dockerd) -> None:
    option = f"--engine-addr={dockerd.address}"
    with RealNode(option) as original, RealNode(option) as copy:
        original.run()
        service = create(original, "kept", **busybox("sleep", "1000"))
        wait_running(original, service, 1)
        warning = "1 process is still running, but nothing restarts it"
        assert warning in original.swarmd("stop").stdout
        original.wait_exit()
        assert warning in original.log
        subprocess.run(["cp", "-a", original.state_dir, copy.state_dir], check=True)
        assert copy.swarmd("stop", "--tasks").stdout == "swarmd is not running\n"
        assert [item["State"] for item in containers(dockerd, service)] == ["running"]
        assert "would take over its task of kept" in copy.run_until_exit()[1]
        assert original.swarmd("leave", "--force").returncode == 0


def test_external_network_of_the_engine_is_refused_with_its_cause(node, dockerd, tmp_path):
    (tmp_path / "compose.yml").write_text(
        f"services: {{app: {{image: {IMAGE}, networks: [proxy]}}}}\n"
        "networks: {proxy: {external: true}}"
    )
    with dockerd.client() as client:
        client.create_network("proxy", internal=True)
        output = Shell(node, tmp_path).run("deploy --name edge", 1, DOCKER_HOST=dockerd.address)
        client.remove_network("proxy")
    assert "proxy belongs to this host's Docker Engine" in output


@pytest.mark.timeout(300)
def test_deployment_notices_a_local_image_that_was_built_again(node, dockerd, tmp_path):
    def build(version):
        with dockerd.client() as client:
            base = client.create_container(IMAGE, "true")
            client.commit(
                base, "127.0.0.1:1/app", "latest", changes=[f"ENV V={version}", "VOLUME /db"]
            )
            client.remove_container(base)

    def deploy():
        output = Shell(node, tmp_path).run("deploy --name built", DOCKER_HOST=dockerd.address)
        return "Nothing changed" in output, version()

    def version():
        (pid,) = node.settled().values()
        return psutil.Process(pid).environ()["V"]

    (tmp_path / "compose.yml").write_text(
        "services: {app: {image: '127.0.0.1:1/app', command: sleep 1000, network_mode: host,"
        " stop_signal: SIGKILL,"
        " deploy: {update_config: {monitor: 100ms}, restart_policy: {delay: 0s}}}}"
    )
    build(1)
    assert [(False, "1"), (True, "1")] == [deploy(), deploy()]
    with dockerd.client() as client:
        first = client.inspect_image("127.0.0.1:1/app")["Id"]
        build(2)
        (crashed,) = node.settled().values()
        psutil.Process(crashed).kill()
        wait(lambda: set(node.settled().values()) - {crashed}, "the replacement")
        assert version() == "1"
        assert [(False, "2"), (True, "2")] == [deploy(), deploy()]
        for name in ("built", "built_app"):
            Shell(node, tmp_path).run(f"rollback {name}")
            assert version() == "1"
            assert (False, "2") == deploy()
        client.tag(first, "127.0.0.1:1/app")  # as on a node that did not get the new build
    restart = node.swarmd("restart", "built_app")
    assert (1, True) == (restart.returncode, "has replaced this node's build" in restart.stderr)
    assert (False, "1") == deploy()


def test_rebuilt_image_is_noticed_without_a_local_container(dockerd, monkeypatch):
    monkeypatch.setenv("DOCKER_HOST", dockerd.address)
    own = {"com.docker.stack.image": IMAGE, "swarmd.image-id": "sha256:" + "1" * 64}
    spec = api.ServiceSpec(annotations={"labels": own}, task={"container": {"image": IMAGE}})

    def find():
        return local_images.find_builds({"a": spec}, {"a": api.Service(id="far", spec=spec)})["a"]

    assert (True, ()) == (find().is_rebuilt, find().replaced)
    find().record(spec)
    assert not find().is_rebuilt
