"""Docker's executor and swarmd's create equivalent containers from the same spec."""

import json
from collections.abc import Iterator
from typing import Any

import pytest

from tests.interop.docker_hosts import DockerHost, docker_host
from tests.support.network.networks import NetNode, lan
from tests.support.nodes.cluster import wait

pytestmark = pytest.mark.interop

ALL_OPTIONS = (
    "--label=of=service", "--container-label=of=container", "--env=A=b", "--env=NODE={{.Node.ID}}",
    "--hostname={{.Service.Name}}-h", "--workdir=/tmp", "--user=1234", "--group=1240", "--tty",
    "--init", "--read-only", "--host=one:10.1.2.3", "--host=two:10.1.2.4", "--dns=10.9.9.9",
    "--dns-search=example.org", "--dns-option=ndots:2", "--cap-add=NET_ADMIN",
    "--cap-drop=MKNOD", "--sysctl=net.core.somaxconn=512", "--ulimit=nofile=512:1024",
    "--limit-cpu=0.5", "--limit-memory=64m", "--limit-pids=500", "--reserve-memory=32m",
    "--stop-signal=SIGUSR1", "--stop-grace-period=2s", "--log-driver=json-file",
    "--log-opt=max-size=1m", "--health-cmd=true", "--health-interval=1s", "--health-retries=9",
    "--health-timeout=40s", "--health-start-period=1s",
    "--publish=mode=host,target=80,published=8081", "--publish=mode=host,target=53,protocol=udp",
    "--mount=type=volume,source=named,target=/named,volume-label=a=b,volume-nocopy=true",
    "--mount=type=volume,target=/anonymous", "--mount=type=bind,source=/tmp,target=/bound,readonly",
    "--mount=type=tmpfs,target=/fast,tmpfs-size=1m,tmpfs-mode=0700",
    "--secret=source=key,target=key,uid=1234,gid=1235,mode=0400",
    "--config=source=conf,target=/conf",
)  # fmt: skip

FILES = ("/run/secrets/key", "/conf")
PROBE_SCRIPTS = (
    "id; pwd; hostname; grep files /proc/1/limits; env | grep -v NODE= | sort",
    "grep -v $(hostname) /etc/hosts; cat /etc/resolv.conf",
    "ls -ln /run/secrets/key /conf | cut -c1-25; cat /run/secrets/key /conf",
    "grep -E 'Cap|NoNewPrivs|Seccomp:|Groups' /proc/self/status",
    "cat /proc/sys/net/core/somaxconn; cat /proc/1/comm; cat /proc/1/oom_score_adj",
    "ls -ld /fast /bound /named /anonymous | cut -c1-11; touch /made /bound/made 2>&1; true",
    "grep -E ' (/fast|/bound) ' /proc/mounts | cut -d' ' -f2-4",
    "cat /proc/1/cmdline | tr '\\0' ' '",
)
"""Shell scripts that print a container's environment and privileges."""


@pytest.fixture(scope="module")
def pair() -> Iterator[tuple[DockerHost, DockerHost]]:
    """Provide a Docker swarm manager and a standalone engine that a swarmd worker uses."""
    with lan() as net, docker_host(net) as docker, docker_host(net) as engine:
        address = f"--advertise-addr={docker.host.address}"
        docker.docker("swarm", "init", address, "--dispatcher-heartbeat=30s")
        for kind, name in (("secret", "key"), ("config", "conf")):
            docker.docker(kind, "create", name, "-", stdin=f"{kind}!")
        with NetNode(engine.host, f"--engine-addr={engine.address}") as node:
            node.join(docker.manager_address, docker.token())
            yield docker, engine


def create_on_both(
    pair: tuple[DockerHost, DockerHost], *options: str
) -> list[tuple[DockerHost, str]]:
    """Create a global service and return each engine with its container ID."""
    docker, _ = pair
    command = ("--name=web", "--mode=global", *options, "busybox", "sleep", "1000")
    docker.docker("service", "create", "--detach", "--no-resolve-image", *command)
    wait(lambda: docker.running("web") == 2, "a task on each node")
    return [(engine, engine.docker("ps", "-q", "--filter=name=^web\\.").strip()) for engine in pair]


@pytest.fixture(scope="module")
def containers(pair: tuple[DockerHost, DockerHost]) -> list[tuple[DockerHost, str]]:
    """Provide Docker's container, followed by swarmd's."""
    return create_on_both(pair, *ALL_OPTIONS)


@pytest.fixture(scope="module")
def inspected(containers: list[tuple[DockerHost, str]]) -> list[dict[str, Any]]:
    return [
        dict(json.loads(engine.docker("inspect", container))[0]) for engine, container in containers
    ]


def test_config_matches(inspected):
    expected, actual = (info["Config"] for info in inspected)
    assert 2 == actual.pop("StopTimeout")  # makes `docker stop` use the same grace period
    for config in (expected, actual):
        config["Env"] = [line for line in config["Env"] if not line.startswith("NODE=")]
        for name in ("com.docker.swarm.task.id", "com.docker.swarm.task.name", "swarmd.node-state"):
            config["Labels"].pop(name, "")
        assert config["Labels"].pop("com.docker.swarm.node.id")
    assert expected == actual


def test_host_config_matches(inspected):
    expected, actual = ({k: v for k, v in info["HostConfig"].items() if v} for info in inspected)
    assert 32 << 20 == actual.pop("MemoryReservation")  # Docker uses it only for scheduling
    assert "default" == expected.pop("Isolation")  # equivalent to unset
    actual["Mounts"] = [mount for mount in actual["Mounts"] if mount["Target"] not in FILES]
    assert expected == actual


def test_ports_and_networks_match(inspected):
    expected, actual = (info["NetworkSettings"] for info in inspected)
    assert expected["Ports"].keys() == actual["Ports"].keys()
    assert expected["Ports"]["80/tcp"] == actual["Ports"]["80/tcp"]
    assert expected["Networks"].keys() == actual["Networks"].keys()


@pytest.mark.parametrize("script", PROBE_SCRIPTS)
def test_process_environment_matches(containers, script):
    expected, actual = (
        engine.docker("exec", container, "sh", "-c", script) for engine, container in containers
    )
    assert expected == actual
    assert expected.strip()
