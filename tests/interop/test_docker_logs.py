"""swarmctl reads the logs of containers on a Docker Engine worker."""

import re
import signal
import subprocess
import sys
from collections.abc import Iterator

import pytest

from swarmd import api
from tests.interop.docker_hosts import DockerHost, docker_host
from tests.support.network.networks import NetNode, lan
from tests.support.nodes.cluster import wait
from tests.support.objects import builders
from tests.support.paths import ROOT

pytestmark = pytest.mark.interop

SCRIPT = "for i in 1 2 3; do echo out $i; echo err $i >&2; done; sleep 1000"


@pytest.fixture(scope="module")
def cluster() -> Iterator[tuple[NetNode, DockerHost]]:
    """Provide a swarmd manager and a Docker Engine worker with two containers that log."""
    with lan() as net, NetNode(net.host()) as manager, docker_host(net) as engine:
        manager.run()
        token, address = manager.worker_token, engine.host.address
        engine.docker(
            "swarm", "join", f"--advertise-addr={address}", "--token", token, manager.address
        )
        spec = builders.container("busybox", ("sh", "-c", SCRIPT), stop_grace_period={"seconds": 1})
        service = builders.service("web", replicas=2, task_spec=api.TaskSpec(container=spec))
        reply = manager.call("CreateService", api.CreateServiceRequest(spec=service.spec))
        manager.wait_running(reply.service.id, 2)
        yield manager, engine


def scale(manager: NetNode, replicas: int) -> None:
    service = manager.call("ListServices", api.ListServicesRequest()).services[0]
    manager.update_spec(
        "service", service.id, lambda spec: setattr(spec.replicated, "replicas", replicas)
    )


def lines(text: str) -> list[str]:
    return sorted(re.sub(r"^web\.[12]\.\w{12}@\S+ +\| ", "", line) for line in text.splitlines())


def test_logs_keep_their_streams(cluster):
    manager, _ = cluster
    result = manager.ctl("service", "logs", "web")
    assert 0 == result.returncode, result.stderr
    assert sorted(2 * ["out 1", "out 2", "out 3"]) == lines(result.stdout)
    assert sorted(2 * ["err 1", "err 2", "err 3"]) == lines(result.stderr)


def test_tail_and_since_are_forwarded(cluster):
    manager, _ = cluster
    result = manager.ctl("task", "logs", "--raw", "--tail", "2", "web.1")
    # The order between stdout and stderr is undefined, so check only the count.
    assert 2 == len([*result.stdout.splitlines(), *result.stderr.splitlines()])
    result = manager.ctl("service", "logs", "--since", "2100-01-01T00:00:00Z", "web")
    assert (0, "", "") == (result.returncode, result.stdout, result.stderr)


def test_follow_includes_new_containers(cluster):
    manager, _ = cluster
    args = [sys.executable, "-m", "swarmd.ctl", "service", "logs", "-f", "--raw", "web"]
    output_file = manager.root / "followed"
    with output_file.open("wb") as file:
        follower = subprocess.Popen(args, env=manager.environment, cwd=ROOT, stdout=file)
        wait(lambda: output_file.read_text().count("out 3") == 2, "the existing output")
        scale(manager, 3)
        wait(lambda: output_file.read_text().count("out 3") == 3, "the new container's output")
        follower.send_signal(signal.SIGINT)
        assert 130 == follower.wait(10)


def test_unavailable_node_is_reported(cluster):
    manager, engine = cluster
    engine.docker("swarm", "leave")
    result = manager.ctl("service", "logs", "web")
    assert 1 == result.returncode
    assert re.fullmatch(r"Error: the log is incomplete: node \S+ \(\w+\) .+\n", result.stderr)
