"""The containers of one stack see the same things in a Docker swarm and in swarmd.

Each difference that a test allows is listed in docs/reference/docker.md.
"""

import functools
import re
import subprocess
from contextlib import ExitStack

import dns.reversename
import pytest

from swarmd.state.state_dir import StateDir
from tests.interop.docker_hosts import DockerBackedNode, docker_host
from tests.interop.stack_parity import stack
from tests.interop.stack_parity.cluster import Cluster
from tests.support.network.dns_peers import EXTERNAL_NAME, upstream
from tests.support.network.dns_server import with_resolv_conf
from tests.support.network.networks import lan
from tests.support.nodes.cluster import wait
from tests.support.servers.docker_engine import IMAGE, remove_task_files

pytestmark = [pytest.mark.interop, pytest.mark.timeout(600)]

INTERNAL_NAMES = (
    "s_db",
    "tasks.db",
    "s_db.s_back",
    "networks-pub",
    "internal",
    "rear",
    "tasks.rear",
)
NAMES = (
    *INTERNAL_NAMES,
    *("S_App", "tasks.s_app", "s_db.s_default", "s_db.ingress", "rr", "tasks.rr", "tasks.sick"),
    *("www.shop", "www.shop.s_default", "s_hostname-1.example.test", "s_hostname-1", "s_alone"),
    *("s_hostname-pub-1.example.test", "s_hostname-pub-1.example.test.s_default", "one"),
    *("plain-pub", EXTERNAL_NAME),
)
SECTIONS = {
    "hosts": "cat /etc/hosts",
    "resolver": "grep '^[a-z]' /etc/resolv.conf",
    "environment": "env | sort; hostname; pwd",
    "user": "id; grep -E 'Cap|NoNewPrivs' /proc/self/status",
    "files": "stat -c '%n %a %u:%g' /etc/hosts /etc/resolv.conf /run/secrets/*",
    "mounts": "awk '{print $2, substr($4, 1, 2)}' /proc/mounts | sort -u",
    "limits": "cat /proc/1/limits /proc/sys/net/core/somaxconn; cd /sys/fs/cgroup;"
    " cat memory.max cpu.max memory/memory.limit_in_bytes cpu/cpu.cfs_quota_us",
}


class Node(DockerBackedNode):
    def argv(self, command="run", *options):
        resolv_conf = self.engine.root / "resolv.conf"
        return with_resolv_conf(resolv_conf, *super().argv(command, *options))


def start_upstreams(host, cleanup):
    for address in (stack.HOST_DNS, stack.OTHER_DNS):
        subprocess.run(host.enter("ip", "addr", "add", address, "dev", "lan0"), check=True)
        cleanup.enter_context(upstream(f"/run/netns/{host.name}", address, address))


@pytest.fixture(scope="module")
def clusters(tmp_path_factory):
    """Provide Docker's cluster, followed by swarmd's."""
    directory = tmp_path_factory.mktemp("stack")
    with (
        lan() as net,
        docker_host(net) as swarm,
        docker_host(net) as engine,
        ExitStack() as cleanup,
    ):
        start_upstreams(net.host(), cleanup)
        for host in (swarm, engine):
            path = host.root / "resolv.conf"
            path.write_text(f"nameserver {stack.HOST_DNS}\nsearch host.test\noptions timeout:9\n")
            host.run_in_network("mount", "--bind", str(path), "/etc/resolv.conf")
        flags = ("--default-addr-pool=10.20.0.0/16", "--dispatcher-heartbeat=60s")
        swarm.docker("swarm", "init", f"--advertise-addr={swarm.host.address}", *flags)
        node = cleanup.enter_context(Node(engine))
        cleanup.callback(remove_task_files, StateDir(node.state_dir))
        node.run()
        socket = f"unix://{node.root}/swarmd-docker.sock"
        both = Cluster(swarm, swarm.address), Cluster(engine, socket)
        for cluster in both:
            cluster.deploy(stack.SERVERS, directory)
        for cluster in both:
            cluster.wait_started(stack.SERVERS)
            wait_resolvable(cluster, "db")
            others = {name: s for name, s in stack.SERVICES.items() if name not in stack.SERVERS}
            cluster.deploy(others, directory)
            for name, flags in stack.FLAGS.items():
                cluster.create(name, *flags)
        for cluster in both:
            cluster.wait_started(stack.CLIENTS)
            for name in set(stack.SERVICES) - {"sick"}:
                wait_resolvable(cluster, name)
        yield both


def wait_resolvable(cluster, name):
    script = f"nslookup -type=a tasks.{name}."
    wait(lambda: f"{name}@" in cluster.sh("db", script), f"the DNS record of {name}")


@pytest.fixture
def swarmd(clusters):
    return clusters[1]


@functools.cache
def observe(cluster, client):
    output = cluster.sh(client, "exec 2>&1; " + "; echo ===; ".join(SECTIONS.values()))
    return dict(zip(SECTIONS, map(str.splitlines, output.split("===\n")), strict=True))


def assert_same(clusters, view):
    """Compare all clients in one test, because each failure deploys the clusters again."""
    differences = {}
    for client in stack.CLIENTS:
        docker, swarmd = (set(view(cluster, client)) for cluster in clusters)
        assert docker
        if docker != swarmd:
            differences[client] = f"only Docker: {docker - swarmd}, only swarmd: {swarmd - docker}"
    assert not differences, "\n".join(map(": ".join, differences.items()))


@pytest.mark.parametrize("section", ["environment", "user", "files", "mounts", "limits"])
def test_process_settings(clusters, section):
    assert_same(clusters, lambda cluster, client: observe(cluster, client)[section])


def test_hosts_file(clusters):
    def entries(cluster, client):  # older engines write fe00::0 for fe00::
        return [line.replace("::0\t", "::\t") for line in observe(cluster, client)["hosts"]]

    assert_same(clusters, entries)


def test_resolv_conf_differs_only_in_the_server(clusters):
    def settings(cluster, client):
        return [line for line in observe(cluster, client)["resolver"] if "nameserver" not in line]

    assert_same(clusters, settings)


@pytest.mark.parametrize("server", ["127.0.0.11", ""], ids=["fixed address", "resolv.conf"])
def test_dns_answers(clusters, server):
    def answers(cluster, client):
        listed, *_ = re.findall(r"nameserver (\S+)", " ".join(observe(cluster, client)["resolver"]))
        # Docker 20.10 does not respond to a query that it cannot forward.
        names = [*(INTERNAL_NAMES if client == "internal" else NAMES)]
        names += [cluster.value("id:db"), f"s_db.1.{cluster.value('task:db')}"]
        if client != "sick":
            names.append(cluster.value(f"id:{client}"))
        for name in names:
            records = cluster.resolve(client, name, server=server or listed)
            yield cluster.symbolic(name), *sorted(records)

    assert_same(clusters, answers)


def test_internal_network_has_no_external_names(swarmd):
    assert not swarmd.resolve("internal", EXTERNAL_NAME)


@pytest.mark.parametrize(("client", "tcp"), [("plain", False), ("ndots-pub", False), ("db", True)])
def test_service_name_takes_precedence_over_a_hostname(clusters, client, tcp):
    docker, swarmd = clusters
    for name, owner in (("db", "db"), ("app", "app"), ("plain", "impostor")):
        vip = f"vip:{name}@default"
        assert {vip, f"{owner}@default"} == docker.resolve(client, name, tcp=tcp)
        assert {vip} == swarmd.resolve(client, name, tcp=tcp)


def test_service_without_a_healthy_task_keeps_its_virtual_ip(clusters):
    assert [set(), {"vip:sick@default"}] == [c.resolve("plain", "sick") for c in clusters]


@pytest.mark.parametrize("client", ["plain", "dns-pub", "ndots"])
def test_first_lookup_returns_the_virtual_ip(swarmd, client):
    wait(lambda: swarmd.sh(client, "cat /dev/shm/first"), "the lookup")
    assert ["vip:db@default"] == re.findall(r"\S+@\S+", swarmd.sh(client, "cat /dev/shm/first"))


@pytest.mark.parametrize("client", ["db", "plain-pub", "hostname-pub"])
def test_peers_reach_the_address_that_a_container_announces(swarmd, client):
    wait(lambda: swarmd.sh(client, "cat /dev/shm/own"), "the address")
    assert f"{client}@default" == swarmd.sh(client, "cat /dev/shm/own").split()[0]
    for target in (swarmd.value(f"{client}@default"), client):
        request = f"printf 'GET /passwd HTTP/1.0\\r\\n\\r\\n' | nc -w 3 {target} 80"
        wait(lambda request=request: "200 OK" in swarmd.sh("dns-pub", request), target)


def test_reverse_lookup_returns_a_name_of_the_task(clusters):
    names = ("s_db.1.task:db.s_default.", "1.db.s.swarm.")
    for cluster, name in zip(clusters, names, strict=True):
        reverse = dns.reversename.from_address(cluster.value("db@default"))
        assert {name} == cluster.resolve("plain-pub", reverse, "PTR")


@pytest.mark.parametrize("server", [stack.DEAD_DNS, "127.0.0.11"])
def test_service_names_do_not_depend_on_the_listed_server(clusters, server):
    name = f"with-{server.replace('.', '-')}"
    for cluster in clusters:
        cluster.create(name, "--network=s_default", f"--dns={server}")
        cluster.wait_started([name])
        assert {"vip:db@default"} == cluster.resolve(name, "s_db")


def test_loopback_server_is_the_container_itself(clusters):
    for cluster in clusters:
        with upstream(cluster.namespace("dns-pub"), "", "10.9.9.1"):
            answer = functools.partial(cluster.resolve, "dns-pub", EXTERNAL_NAME)
            wait(lambda answer=answer: answer() == {"10.9.9.1"}, "the container's own answer")


def test_listed_server_can_be_a_service_on_an_internal_network(swarmd):
    swarmd.create("via-db", "--network=s_back", f"--dns={swarmd.value('vip:db@back')}")
    swarmd.wait_started(["via-db"])
    with upstream(swarmd.namespace("db"), "", "10.9.9.2"):
        assert {"10.9.9.2"} == swarmd.resolve("via-db", EXTERNAL_NAME)


@pytest.mark.parametrize("index", [0, 1], ids=["docker", "swarmd"])
def test_standalone_container(clusters, index):
    cluster = clusters[index]
    flags = ("--detach", "--name=solo", "--network=s_default", f"--dns={stack.OTHER_DNS}")
    short_id = cluster.docker("run", *flags, IMAGE, "sleep", "1000")[:12]
    assert "vip:db@default" in cluster.resolve("solo", "db")
    assert "sick@default" not in cluster.resolve("solo", "sick")
    assert {stack.OTHER_DNS} == cluster.resolve("solo", EXTERNAL_NAME)
    wait(lambda: cluster.resolve("plain", "solo"), "the container's name")
    (address,) = cluster.resolve("plain", short_id)
    reverse = dns.reversename.from_address(address)
    assert {"solo.s_default."} == cluster.resolve("plain", reverse, "PTR")
    cluster.docker("rm", "--force", "solo")
