"""A stack is the same whichever client deploys it, and whenever it does."""

import contextlib
import difflib
import shutil
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
import yaml

from swarmd import api
from tests.interop.docker_api.clients import CLIENTS
from tests.interop.docker_hosts import DockerBackedNode, docker_host
from tests.interop.importing import run_import
from tests.interop.net_nodes import UpgradableNetNode, ctl, restart
from tests.support.network.networks import lan
from tests.support.nodes.cluster import wait
from tests.support.paths import ROOT
from tests.support.versions.releases import LAST_RELEASE, check_out, install_release

pytestmark = [pytest.mark.interop, pytest.mark.timeout(180)]

MANY_OPTIONS = Path(__file__).with_name("many_options.yml")
SWARMCTL = "swarmctl"
JOBS = """
version: "3.9"
services:
  once: {image: host, command: "true", deploy: {mode: replicated-job}}
  twice: {image: busybox, command: "true", deploy: {mode: replicated-job, replicas: 2}}
  each: {image: host, command: "true", deploy: {mode: global-job}}
"""
MIXED = """
version: "3.9"
services:
  web: {image: busybox, command: sleep 1000, stop_grace_period: 0s}
  idle: {image: busybox, deploy: {replicas: 0, placement: {constraints: [node.labels.a==b]}}}
  process: {image: host, user: root, command: sleep 1000, ports: ["7000:7000"]}
  attached: {image: host, user: root, command: sleep 1000, networks: [native, default]}
networks:
  native: {driver_opts: {swarmd.carrier: nodes, unknown: "1"}}
"""


@contextlib.contextmanager
def manager(net):
    with docker_host(net) as engine, DockerBackedNode(engine) as node:
        node.environment["DOCKER_SERVICE_PREFER_OFFLINE_IMAGE"] = "1"  # contact no registry
        yield node


@pytest.fixture(scope="module")
def net():
    with lan() as network:
        yield network


@pytest.fixture(scope="module")
def node(net):
    with manager(net) as node:
        node.run()
        yield node


def deploy(node, client, file, name, status=0) -> str:
    """Deploy a stack and return the client's warnings."""
    args = ("stack", "deploy", "--resolve-image=never", "-c", str(file), name)
    if client == SWARMCTL:
        result = node.ctl_process(*args, "--detach")
    else:
        argv = [client, f"--host=unix://{node.root}/swarmd-docker.sock", *args]
        result = subprocess.run(argv, capture_output=True, text=True, timeout=90, check=False)
    assert status == result.returncode, result.stderr
    return result.stderr


def specs(node) -> dict[str, api.ServiceSpec]:
    services = node.call("ListServices", api.ListServicesRequest()).services
    return {service.spec.annotations.name: service.spec for service in services}


def as_text(node) -> str:
    return "\n".join(sorted(map(str, specs(node).values())))


def assert_unchanged(node, before: str) -> None:
    lines = list(difflib.unified_diff(before.splitlines(), as_text(node).splitlines()))
    assert not lines, "\n".join(lines)


@pytest.mark.parametrize("docker_first", [True, False])
@pytest.mark.parametrize("docker", CLIENTS)
def test_changing_the_client_changes_no_spec_and_no_task(node, docker, docker_first):
    first, second = (docker, SWARMCTL) if docker_first else (SWARMCTL, docker)
    deploy(node, first, MANY_OPTIONS, "many")
    before, tasks = as_text(node), node.settled()
    assert 4 == len(tasks)
    for client in (second, first):
        deploy(node, client, MANY_OPTIONS, "many")
        assert_unchanged(node, before)
        assert tasks == node.settled()
    ctl(node, "stack", "rm", "--detach=false", "many")


def test_stack_imported_from_docker_is_unchanged_for_every_client(net, tmp_path):
    project = yaml.safe_load(MANY_OPTIONS.read_text())
    services = project["services"].items()
    project["services"] = {name: item for name, item in services if item["image"] != "host"}
    project["services"]["plain"]["deploy"]["replicas"] = 0
    (file := tmp_path / MANY_OPTIONS.name).write_text(yaml.safe_dump(project, sort_keys=False))
    with manager(net) as node:
        engine, files = node.engine, node.engine.root / "data/swarm"
        engine.docker("swarm", "init", f"--advertise-addr={engine.host.address}")
        engine.docker("stack", "deploy", "--resolve-image=never", "-c", str(file), "many")
        engine.stop()
        result = run_import("--state-dir", files, f"--into={node.state_dir}")
        assert 0 == result.returncode, result.stderr
        shutil.rmtree(files, ignore_errors=True)
        engine.start()
        node.run()
        before = as_text(node)
        for client in (SWARMCTL, *CLIENTS):
            deploy(node, client, file, "many")
            assert_unchanged(node, before)


def test_stack_of_the_previous_release_is_unchanged_for_every_client(net):
    with UpgradableNetNode(net.host()) as node:
        node.environment["SWARMD_NETWORKS"] = "auto"
        source = check_out(LAST_RELEASE, node.root / "source")
        node.use(install_release(source, node.root / "old"))
        node.start()
        argv = [
            sys.executable,
            "-m",
            "swarmd.ctl",
            "stack",
            "deploy",
            "-d",
            f"-c{MANY_OPTIONS}",
            "many",
        ]
        subprocess.run(argv, cwd=source, env=node.environment, timeout=90, check=True)
        before, tasks = as_text(node), node.settled()
        node.use(install_release(ROOT, node.root / "new"))
        restart(node)
        for client in (SWARMCTL, *CLIENTS):
            deploy(node, client, MANY_OPTIONS, "many")
            assert_unchanged(node, before)
        assert tasks == node.settled()


def test_jobs_of_the_docker_cli_are_unchanged_for_swarmctl(node, tmp_path):
    (file := tmp_path / "jobs.yml").write_text(JOBS)
    deploy(node, CLIENTS[-1], file, "jobs")
    before = as_text(node)
    deploy(node, SWARMCTL, file, "jobs")
    assert_unchanged(node, before)
    ctl(node, "stack", "rm", "--detach=false", "jobs")


@pytest.mark.parametrize("docker", CLIENTS)
def test_docker_cli_drops_no_protection(node, tmp_path, docker):
    web = {"image": "host", "command": "sleep 1000", "deploy": {"replicas": 0}}
    web |= {"ports": ["127.0.0.1:7100:80"], "security_opt": ["no-new-privileges"]}
    project = {"version": "3.9", "services": {"web": web | {"x-swarmd": {"sandbox": True}}}}
    (file := tmp_path / "safe.yml").write_text(yaml.safe_dump(project))
    deploy(node, SWARMCTL, file, "safe")
    before = as_text(node)
    error = deploy(node, docker, file, "safe", status=1)
    assert "would remove swarmd.listen, swarmd.sandbox from safe_web" in error
    assert_unchanged(node, before)

    web["deploy"]["labels"] = {"swarmd.listen": "7100/tcp=127.0.0.1", "swarmd.sandbox": "true"}
    file.write_text(yaml.safe_dump(project))
    deploy(node, docker, file, "safe")
    assert_unchanged(node, before)
    ctl(node, "stack", "rm", "--detach=false", "safe")


def test_both_clients_treat_a_docker_worker_alike(net, tmp_path):
    (file := tmp_path / "mixed.yml").write_text(MIXED)
    with manager(net) as node, docker_host(net) as worker:
        node.run()
        worker.docker("swarm", "join", f"--token={node.worker_token}", node.address)
        wait(lambda: "ingress-engines" in ctl(node, "network", "ls"), "the worker's report")
        printed = deploy(node, SWARMCTL, file, "st")
        before, tasks = as_text(node), node.settled()
        for warnings in (printed, *(deploy(node, docker, file, "st") for docker in CLIENTS)):
            assert "containers attached to st_default cannot run on" in warnings
            assert "attached to st_native" not in warnings
            assert "no node matches node.labels.a==b yet" in warnings
            assert "network st_native: driver option 'unknown' is ignored" in warnings
            assert "port 7000 is open only where the program runs" in warnings
        assert_unchanged(node, before)
        assert tasks == node.settled()

        create = ("service", "create", "-d", "--publish=127.0.0.1:7200:80")
        result = node.ctl_process(*create, "--name=open", "--network=st_default", "busybox")
        assert "would open port 7200/tcp on all addresses" in result.stderr
        ctl(node, *create, "--name=bound", "--replicas=2", "busybox", "sleep", "1000")
        bound = ctl(node, "service", "inspect", "--format={{.ID}}", "bound").strip()
        wait(lambda: node.task_counts(bound) == {node.id: 2}, "both tasks on the swarmd node")

        result = node.ctl("stats")
        assert 0 == result.returncode
        assert "runs Docker Engine" in result.stderr
        assert 1 == node.ctl("stats", "st_web").returncode
        result = node.ctl_process("exec", "--one-off", "st_web", "true")
        assert result.returncode
        assert "runs Docker Engine: use `docker run`" in result.stderr


def test_services_created_before_the_first_report_keep_networks_and_ports(net, tmp_path):
    (file := tmp_path / "early.yml").write_text("""
        version: "3.9"
        services: {web: {image: busybox, ports: ["80"], deploy: {replicas: 0}}}
    """)
    # The agent runs unshare to detect overlay support, before it registers.
    (tmp_path / "unshare").write_text(
        f"#!/bin/sh\nuntil [ -e {tmp_path}/go ]; do sleep 0.1; done\n"
        f'exec {shutil.which("unshare")} "$@"\n'
    )
    (tmp_path / "unshare").chmod(0o755)
    create = ("service", "create", "-d", "--name=flags", "--replicas=0", "-p8000:80", "busybox")
    with manager(net) as node, ThreadPoolExecutor() as pool:
        node.environment["PATH"] = f"{tmp_path}:{node.environment['PATH']}"
        node.spawn()
        wait(lambda: node.ctl("node", "ls", "-q").stdout, "the manager")
        docker = [CLIENTS[0], f"--host=unix://{node.root}/swarmd-docker.sock", "node", "ls"]
        wait(lambda: 0 == subprocess.run(docker, check=False).returncode, "the Engine API")
        clients = [
            pool.submit(lambda: node.ctl_process(*create).stderr),
            pool.submit(deploy, node, SWARMCTL, file, "own"),
            pool.submit(deploy, node, CLIENTS[0], file, "docker"),
        ]
        for _ in range(2):  # clients that start later and do not wait
            assert 0 == node.ctl_process("node", "ls").returncode
        (tmp_path / "go").touch()
        assert "routing mesh" not in "".join(client.result() for client in clients)
        ingress = api.PortConfig.PublishMode.INGRESS
        assert {"flags": (0, ingress), "own_web": (1, ingress), "docker_web": (1, ingress)} == {
            name: (len(spec.task.networks), spec.endpoint.ports[0].publish_mode)
            for name, spec in specs(node).items()
        }
