"""Name resolution by containers and host processes on two nodes."""

import re
import sys
from contextlib import ExitStack
from pathlib import Path

import pytest

from tests.interop.docker_hosts import DockerBackedNode, docker_host
from tests.support.network.networks import lan
from tests.support.nodes.cluster import wait

pytestmark = pytest.mark.interop

_QUERY_SHARED_ADDRESS = """
import dns.message, dns.query, dns.rcode
for send in (dns.query.udp, dns.query.tcp):
    for name in ("tasks.mq", "example.test"):
        response = send(dns.message.make_query(name, "A"), "127.0.0.11", 30)
        print(dns.rcode.to_text(response.rcode()), sum(map(len, response.answer)))
"""


def create(manager, name, *args):
    flags = ("--network=back", "--restart-condition=none", "--stop-grace-period=1s")
    result = manager.ctl("service", "create", f"--name={name}", *flags, *args)
    assert 0 == result.returncode, result.stderr


@pytest.fixture(scope="module")
def nodes():
    """Provide two nodes whose containers become healthy only after they find each other."""
    with lan() as net, ExitStack() as stack:
        engines = [stack.enter_context(docker_host(net)) for _ in range(2)]
        manager, worker = (stack.enter_context(DockerBackedNode(engine)) for engine in engines)
        manager.run()
        worker.join(manager.address, manager.worker_token)
        assert 0 == manager.ctl("network", "create", "--internal", "back").returncode
        check = "[ $(nslookup -type=a all-tasks.mq. | grep -c ^Name) = 2 ]"
        create(
            manager,
            "mq",
            *("--replicas=2", "--replicas-max-per-node=1", "--hostname=mq-{{.Task.Slot}}"),
            *(f"--health-cmd={check}", "--health-interval=1s", "--health-retries=60"),
            *("busybox", "sleep", "1000"),
        )
        yield manager, worker


def resolve(node, name):
    command = ("exec", node.container("mq"), "nslookup", "-type=a", f"{name}.")
    return re.findall(r"Address: (172\.28\.\S+)", node.engine.docker(*command, check=False))


def test_container_on_another_node_resolves_by_each_name(nodes):
    manager, worker = nodes
    (task,) = (task for task in manager.tasks() if task.node_id == worker.id)
    address = task.networks[0].addresses[0].partition("/")[0]
    wait(lambda: address in resolve(manager, "tasks.mq"), "the healthy task")
    for name in (f"mq-{task.slot}", f"mq.{task.slot}.{task.id}", worker.container("mq")):
        assert [address] == resolve(manager, name), name


@pytest.mark.skipif("cgroup2" not in Path("/proc/mounts").read_text(), reason="needs cgroup v2")
def test_host_process_resolves_its_networks_at_dockers_address(nodes):
    manager, _ = nodes
    wait(lambda: len(resolve(manager, "tasks.mq")) == 2, "both tasks")
    flags = ("--mode=replicated-job", f"--constraint=node.id=={manager.id}")
    create(manager, "client", *flags, "host", sys.executable, "-c", _QUERY_SHARED_ADDRESS)
    output = manager.ctl("service", "logs", "--raw", "client").stdout
    assert ["NOERROR 2", "SERVFAIL 0"] * 2 == output.splitlines()
