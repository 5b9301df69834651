"""Host processes with a private network, on two real nodes without Docker Engine."""

import contextlib
import json
import os
import re
import signal
import subprocess
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

import psutil
import pytest

from tests.fakes.running_node import is_alive
from tests.integration.networks.cluster import Cluster, connects, sh
from tests.support.network.networks import Host, NetNode, lan
from tests.support.nodes.cluster import wait
from workers.agent.networks.ingress.ruleset import FORWARD_ADDRESS
from workers.agent.networks.overlay import firewall

PYTHON = "/usr/bin/python3"
SERVER = """
import os, socket, sys, threading
def serve(address):
    host, _, port = address.rpartition(":")
    server = socket.create_server((host, int(port)))
    while True:
        client, (peer, _) = server.accept()
        with client:
            client.sendall(f"{os.environ.get('SWARMD_TASK_ID', 'host')} {peer}".encode())
for address in sys.argv[1:]:
    threading.Thread(target=serve, args=(address,)).start()
"""
CLIENT = """
import socket, sys
print(socket.create_connection((sys.argv[1], int(sys.argv[2])), 1).recv(99).decode())
"""
SCANNER = """
import socket, sys
for target in sys.argv[1:]:
    try:
        socket.create_connection(target.split(":"), 0.5)
    except OSError:
        continue
    print(target)
"""
PRIVATE = ("--private-network", "--sandbox", "--user=nobody")
LINK_LOCAL = "169.254.0.9"


@dataclass
class PrivateCluster(Cluster):
    def start(self, name, *flags, node=0, command=(PYTHON, "-Sc", SERVER, "80", "81")):
        placement = f"--constraint=node.id=={self.nodes[node].id}"
        options = (f"--name={name}", "--update-monitor=100ms", placement, *flags)
        self.ctl("service", "create", *options, "host", *command)

    def running(self, name):
        tasks = self.nodes[0].tasks()
        return [
            task
            for task in tasks
            if task.service_annotations.name == name
            and task.id in self.nodes[0].running(task.service_id)
        ]

    def task(self, name):
        return self.running(name)[0]

    def ask(self, name, address, port):
        """Connect from a task, and return the ID of the server's task and the client's address."""
        return self.exec(name, PYTHON, "-Sc", CLIENT, address, str(port)).split()

    def reachable(self, name, *targets):
        """Return the targets, as HOST:PORT, that accept a connection from a task."""
        return self.exec(name, PYTHON, "-Sc", SCANNER, *targets).split()

    def exec(self, *args):
        result = self.nodes[0].ctl_process("exec", *args)
        assert result.returncode == 0, result.stderr
        return result.stdout


def addresses(attachments):
    return [item.addresses[0].partition("/")[0] for item in attachments]


def ask(host: Host, address, port):
    command = host.enter(PYTHON, "-Sc", CLIENT, address, str(port))
    return subprocess.run(command, capture_output=True, text=True, check=False).stdout.split()


@contextlib.contextmanager
def serving(host: Host, *ports):
    with subprocess.Popen(host.enter(PYTHON, "-Sc", SERVER, *ports)) as server:
        try:
            wait(lambda: connects(host, "127.0.0.1", ports[-1]), "the server")
            yield
        finally:
            server.kill()


@pytest.fixture(scope="module")
def cluster() -> Iterator[PrivateCluster]:
    with lan() as net, contextlib.ExitStack() as stack:
        hosts = [net.host() for _ in range(3)]
        for host in hosts[:2]:
            sh(host, "echo 0 >/proc/sys/net/ipv4/ip_forward")
            sh(host, f"ip route add default via {hosts[2].address}")
        sh(hosts[2], f"ip address add {LINK_LOCAL}/32 dev lan0")
        stack.enter_context(serving(hosts[0], "127.0.0.1:5432", "127.0.0.1:6379", "22"))
        stack.enter_context(serving(hosts[2], "443"))
        nodes = [
            stack.enter_context(NetNode(host, "--networks=auto", "--engine-addr=supervisor://"))
            for host in hosts[:2]
        ]
        nodes[0].options += (f"--advertise-remote-api={hosts[0].address}",)
        nodes[0].run()
        nodes[1].join(nodes[0].address, nodes[0].worker_token)
        result = PrivateCluster(net, nodes, hosts[2])
        result.ctl("network", "create", "front")
        result.ctl("network", "create", "--internal", "back")
        networks = ("--network=front", "--network=back")
        result.start("web", *PRIVATE, *networks, "--replicas=2", "--publish=8080:80")
        result.start("db", *PRIVATE, "--network=back", node=1)
        result.start("cache", *PRIVATE, "--network=back")
        result.start("alone", *PRIVATE, "--host-port=5432")
        yield result


def test_replicas_share_a_fixed_port_and_see_the_client(cluster):
    expected = {(task.id, cluster.outsider.address) for task in cluster.running("web")}
    for node in cluster.nodes:
        wait(lambda node=node: ask(cluster.outsider, node.host.address, 8080), "the port")
        answers = {tuple(ask(cluster.outsider, node.host.address, 8080)) for _ in range(4)}
        assert answers == expected
        assert ask(node.host, "127.0.0.1", 8080)


def test_service_names_lead_to_tasks_on_both_nodes(cluster):
    for name in ("db", "cache"):
        assert cluster.ask("web", name, 81)[0] == cluster.task(name).id
    assert cluster.ask("db", "tasks.cache", 81) == [cluster.task("cache").id, cluster.address("db")]
    assert cluster.ask("cache", "cache", 81)[0] == cluster.task("cache").id


def test_dockers_name_server_address_works(cluster):
    command = ("busybox", "nslookup", "-type=a", "tasks.db.", "127.0.0.11")
    assert cluster.address("db") in cluster.exec("cache", *command)


def test_unpublished_ports_are_unreachable(cluster):
    node, web = cluster.nodes[0].host, addresses(cluster.task("web").networks)
    for port in (80, 81):
        assert not ask(cluster.outsider, node.address, port)
        assert not ask(node, "127.0.0.1", port)
    assert not ask(cluster.nodes[1].host, web[0], 81)  # through the ingress network
    published = f"{node.address}:8080"
    direct = (f"{address}:80" for address in web)
    assert cluster.reachable("alone", published, *direct) == [published]


def test_only_named_ports_of_the_node_are_reachable(cluster):
    assert cluster.ask("alone", "localhost", 5432) == ["host", "127.0.0.1"]
    node = cluster.nodes[0]
    own = ["localhost", node.host.address, *addresses(node.node(node.id).attachments)]
    for name, ports in (("alone", (22, 6379)), ("web", (22, 5432))):
        targets = (f"{address}:{port}" for address in own for port in ports)
        assert cluster.reachable(name, *targets) == []
    assert "eth" not in cluster.exec("web", "cat", "/proc/net/if_inet6")
    assert cluster.exec("alone", "cat", "/proc/net/if_inet6") == ""  # or localhost would be ::1


def test_outbound_connections_use_the_nodes_address(cluster):
    outside, expected = cluster.outsider.address, ["host", cluster.nodes[0].host.address]
    assert cluster.ask("alone", outside, 443) == expected
    assert cluster.ask("web", outside, 443) == expected
    assert cluster.reachable("cache", f"{outside}:443") == []  # its only network is internal
    assert ask(cluster.nodes[0].host, LINK_LOCAL, 443)
    assert cluster.reachable("alone", f"{LINK_LOCAL}:443") == []


def test_outbound_connections_pass_dockers_firewall(cluster):
    host = cluster.nodes[0].host
    sh(host, "iptables -N DOCKER-USER; iptables -A FORWARD -j DOCKER-USER")
    sh(host, "iptables -P FORWARD DROP")
    try:
        last = "iptables -C DOCKER-USER " + " ".join(firewall.RULES[-1])
        wait(lambda: sh(host, f"{last} && echo found || true") != "", "the rules")
        assert cluster.ask("alone", cluster.outsider.address, 443)
    finally:
        sh(host, "iptables -P FORWARD ACCEPT")


def test_processes_on_the_hosts_network_remain_reachable(cluster):
    flags = ("--network=front", "--publish=published=91,target=91,mode=host")
    flags += ("--publish=127.0.0.1:9002:92",)
    cluster.start("shared", *flags, command=(PYTHON, "-Sc", SERVER, "91", "92"))
    assert cluster.ask("web", "shared", 92)[0] == cluster.task("shared").id
    assert cluster.ask("alone", cluster.nodes[0].host.address, 91)
    assert cluster.ask("shared", "web", 81)
    wait(lambda: ask(cluster.nodes[0].host, "127.0.0.1", 9002), "the loopback port")
    assert cluster.reachable("alone", f"{FORWARD_ADDRESS}:9002") == []
    cluster.ctl("service", "rm", "shared")


def test_host_mode_ports_are_forwarded_on_the_tasks_node(cluster):
    ports = ("--publish=published=9000,target=80,mode=host", "--publish=127.0.0.1:9001:81")
    cluster.start("direct", *PRIVATE, *ports)
    first, second = (node.host for node in cluster.nodes)
    expected = [cluster.task("direct").id, cluster.outsider.address]
    wait(lambda: ask(cluster.outsider, first.address, 9000) == expected, "the port")
    assert ask(first, "127.0.0.1", 9000)
    assert not ask(cluster.outsider, second.address, 9000)
    assert ask(first, "127.0.0.1", 9001)
    assert cluster.reachable("alone", f"{first.address}:9001") == []
    cluster.ctl("service", "rm", "direct")


def test_published_udp_port(cluster):
    echo = (
        "import socket; s = socket.socket(type=socket.SOCK_DGRAM); s.bind(('', 53))\n"
        "while True: s.sendto(*s.recvfrom(9))"
    )
    cluster.start("echo", *PRIVATE, "--publish=5353:53/udp", command=(PYTHON, "-Sc", echo))
    for node in cluster.nodes:
        request = f"exec 3<>/dev/udp/{node.host.address}/5353; echo hi >&3; timeout 1 head -n1 <&3"
        script = f"bash -c '{request}' || true"
        wait(lambda script=script: sh(cluster.outsider, script) == "hi\n", "the reply")
    cluster.ctl("service", "rm", "echo")


def test_node_holds_a_socket_for_a_private_task(cluster):
    server = "import socket\ns = socket.socket(fileno=3)\nwhile True: s.accept()[0].send(b'held')"
    flags = ("--socket=127.0.0.1:7070", "--health-tcp=7070", "--health-interval=200ms")
    cluster.start("held", *PRIVATE, *flags, command=(PYTHON, "-Sc", server))
    assert ask(cluster.nodes[0].host, "127.0.0.1", 7070) == ["held"]
    cluster.ctl("service", "rm", "held")


def test_start_first_update_of_a_fixed_port(cluster):
    flags = ("--publish=8090:80", "--update-order=start-first", "--update-monitor=1s")
    checks = ("--health-tcp=80", "--health-interval=200ms", "--health-retries=5")
    command = ("sh", "-c", f'exec {PYTHON} -Sc "$0" ${{LISTEN:-80}}', SERVER)
    cluster.start("site", "--private-network", *flags, *checks, command=command)
    old, node = cluster.task("site").id, cluster.nodes[0]

    assert node.ctl("service", "update", "--env-add=LISTEN=79", "site").returncode == 1
    assert ask(cluster.outsider, node.host.address, 8090)[0] == old

    cluster.ctl("service", "rollback", "site")
    cluster.ctl("service", "restart", "site")
    assert ask(cluster.outsider, node.host.address, 8090)[0] == cluster.task("site").id != old
    cluster.ctl("service", "rm", "site")


def test_every_command_of_a_task_runs_in_its_network(cluster, tmp_path):
    """This covers the setup command, sd_notify, $PORT, a health check and the stop command."""
    (tmp_path / "app").mkdir()
    (tmp_path / "app/server.py").write_text(SERVER)
    (tmp_path / "app/client.py").write_text(CLIENT)
    client = f"{PYTHON} client.py"
    cluster.start(
        "app",
        *("--private-network", "--network=back", "--publish=8091:70", "--auto-port", "--notify"),
        *(f"--artifact={tmp_path}/app", f"--artifact-setup={client} db 80"),
        *(f"--health-cmd={client} localhost 70", "--health-interval=200ms"),
        f"--stop-command={client} localhost 70 >{tmp_path}/stopped",
        command=("sh", "-c", f"systemd-notify --ready; exec {PYTHON} server.py $PORT"),
    )
    task, address = cluster.task("app"), cluster.nodes[0].host.address
    assert ask(cluster.outsider, address, 8091)[0] == task.id
    assert cluster.exec("--one-off", "app", PYTHON, "client.py", "app", "70").split()[0] == task.id
    cluster.ctl("service", "stop", "app")
    assert (tmp_path / "stopped").read_text().split()[0] == task.id
    cluster.ctl("service", "rm", "app")


def test_sandboxed_setup_command_resolves_names(cluster, tmp_path):
    (tmp_path / "client.py").write_text(CLIENT)
    flags = (f"--artifact={tmp_path}", f"--artifact-setup={PYTHON} client.py db 80 >found")
    cluster.nodes[0].root.chmod(0o755)
    cluster.start("built", *PRIVATE, "--network=back", *flags)
    assert cluster.exec("built", "cat", "found").split()[0] == cluster.task("db").id
    cluster.ctl("service", "rm", "built")


def test_replacement_waits_for_the_children_of_a_crashed_task(cluster, tmp_path):
    """They keep the task's address, so the node must keep filtering them."""
    child = f"trap '' TERM; echo started >>{tmp_path}/log; sleep 1000"
    flags = ("--private-network", "--stop-grace-period=2s")
    cluster.start("parent", *flags, command=("sh", "-c", f"({child}) & wait"))
    task, node = cluster.task("parent"), cluster.nodes[0]
    wait((tmp_path / "log").exists, "the child")
    children = psutil.Process(task.status.container.pid).children()
    os.kill(task.status.container.pid, signal.SIGKILL)
    node.wait_running(task.service_id, 1, exclude=[task.id])
    assert not any(is_alive(process.pid) for process in children)
    cluster.ctl("service", "rm", "parent")


def test_devices_end_with_the_task(cluster):
    host = cluster.nodes[1].host
    before = sh(host, "ip -brief link show type veth")
    cluster.start("brief", *PRIVATE, "--network=back", node=1)
    assert sh(host, "ip -brief link show type veth") != before
    cluster.ctl("service", "stop", "brief")
    wait(lambda: sh(host, "ip -brief link show type veth") == before, "the removal")


def test_tasks_are_adopted_and_restarted_without_a_manager(cluster):
    manager, worker = cluster.nodes
    task, address = cluster.task("db"), cluster.address("db")
    assert worker.swarmd("stop").returncode == 0
    assert ask(worker.host, address, 80)[0] == task.id
    worker.run()
    wait(lambda: manager.ctl_process("exec", "db", "true").returncode == 0, "the session")
    assert cluster.ask("db", "cache", 80)
    assert cluster.task("db").status.container.pid == task.status.container.pid

    # The open file keeps the old namespace alive, as a socket does that is still closing.
    pid = task.status.container.pid
    with cluster.net.partition(manager.host), Path(f"/proc/{pid}/ns/net").open("rb"):
        os.kill(pid, signal.SIGKILL)
        wait(lambda: pid not in worker.task_processes(), "the exit")
        wait(lambda: ask(worker.host, address, 80)[:1] == [task.id], "the restart")


def test_tasks_return_after_a_reboot_without_a_manager(cluster):
    manager, worker = cluster.nodes
    pin = ("--pin", "--network=back")
    cluster.start("pinned", *PRIVATE, *pin, node=1)
    task, address = cluster.task("pinned"), cluster.address("pinned")
    with cluster.net.partition(manager.host):
        worker.kill_all()
        bridges = "$(ip -brief link | grep -Eo '^(sw|vx)[0-9]+')"
        sh(worker.host, f"nft flush ruleset; for name in {bridges}; do ip link del $name; done")
        worker.spawn()
        wait(lambda: ask(worker.host, address, 80)[:1] == [task.id], "the restart")


def test_deployment_fails_if_another_program_has_its_port(cluster, tmp_path):
    node, file = cluster.nodes[0], tmp_path / "compose.json"

    def deploy(name, port, **fields):
        command = [PYTHON, "-Sc", f"import time; time.sleep(1){SERVER}", port]
        placement = {"placement": {"constraints": [f"node.id=={node.id}"]}}
        service = {"image": "host", "user": "root", "command": command, "deploy": placement}
        service |= fields
        file.write_text(json.dumps({"services": {"web": service}}))
        return node.ctl("stack", "deploy", "-c", str(file), name)

    with serving(node.host, "8100"):
        result = deploy("first", "8101", ports=["8100:8101"])
        assert result.returncode == 1
        assert re.search(
            r"python3 \(process \d+\) listens on published port 8100/tcp", result.stderr
        )
        assert "first_web is unreachable: port conflict" in node.ctl("service", "ls").stderr
    wait(lambda: "first_web" not in node.ctl("service", "ls").stderr, "the end of the conflict")
    assert ask(cluster.outsider, node.host.address, 8100)[0] == cluster.task("first_web").id

    result = deploy("second", "8100")
    assert result.returncode == 1
    assert "service first_web publishes port 8100/tcp" in result.stderr
    assert "or set private_network" in result.stderr
    result = deploy("second", "8100", **{"x-swarmd": {"private_network": True}})
    assert result.returncode == 0, result.stderr
    cluster.ctl("stack", "rm", "first", "second")
