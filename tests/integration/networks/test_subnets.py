"""Automatic subnets on a real node, and the commands with which `doctor` moves a network."""

import json
import shlex
import subprocess
import sys
from ipaddress import IPv4Network

import pytest

from swarmd import api
from swarmd.api import networks
from tests.support.network.networks import NetNode, lan
from tests.support.nodes.cluster import wait

SERVER = ("host", sys.executable, "-m", "http.server", "80")
CLIENT = "import socket, sys; socket.create_connection(sys.argv[1:], 2)"


class CloudNode(NetNode):
    """A node with its own resolv.conf."""

    def argv(self, command="run", *options):
        script = f'mount --bind {self.root}/resolv.conf /etc/resolv.conf; exec "$@"'
        return ["unshare", "--mount", "sh", "-ec", script, "-", *super().argv(command, *options)]

    def add_name_server(self, address):
        with (self.root / "resolv.conf").open("a") as file:
            file.write(f"nameserver {address}\n")

    def ip(self, arguments):
        return subprocess.check_output(self.host.enter("ip", *arguments.split()), text=True)

    def check(self, *arguments):
        result = self.ctl(*arguments)
        assert result.returncode == 0, result.stderr

    def network(self, name):
        listed = self.call("ListNetworks", api.ListNetworksRequest()).networks
        return next(network for network in listed if network.spec.annotations.name == name)

    def subnet(self, name):
        return self.network(name).ipam.configs[0].subnet

    def connects(self, address, port):
        command = self.host.enter(sys.executable, "-Sc", CLIENT, address, port)
        return subprocess.run(command, capture_output=True, check=False).returncode == 0

    def problems(self):
        output = subprocess.run(
            self.argv("doctor", "--json"), env=self.environment, capture_output=True, check=False
        ).stdout
        rows = [row for row in json.loads(output) if row["check"] == "subnets"]
        return {row["message"]: row["fix"] for row in rows if row["severity"] != "ok"}

    def apply(self, fix):
        for command in fix.split("`")[1].split(" && "):
            self.check(*shlex.split(command)[1:])


@pytest.fixture
def node():
    with (
        lan() as net,
        CloudNode(net.host(), "--networks=auto", "--engine-addr=supervisor://") as node,
    ):
        node.add_name_server("172.28.0.2")
        node.ip("route add default via 198.18.0.1 dev lan0 onlink")
        node.run()
        yield node


def test_networks_in_use_move_only_with_the_commands_of_doctor(node):
    node.check("network", "create", "front")
    node.check("service", "create", "--name=web", "--network=front", "--publish=8080:80", *SERVER)
    job = ("--name=job", "--network=front", "--mode=replicated-job", "host", "true")
    node.check("service", "create", *job)
    node.add_name_server("198.18.1.200")
    node.ip("route add 198.18.17.0/24 dev lan0 table 52")
    wait(
        lambda: "198.18.17.0/24" in networks.plugin_names(node.node(node.id), networks.HOST_ROUTE),
        "the new description",
        60,
    )
    problems = node.problems()
    assert sorted(problems) == [
        "network front (198.18.1.0/24) overlaps this host's name server 198.18.1.200",
        "network ingress (198.18.16.0/20) overlaps this host's route to 198.18.17.0/24 on lan0",
    ]

    for fix in problems.values():
        node.apply(fix)
    assert (node.subnet("front"), node.subnet("ingress")) == ("198.18.2.0/24", "198.18.32.0/20")
    assert node.problems() == {}
    for address in ("198.18.1.200", "198.18.17.1"):
        assert "dev lan0" in node.ip(f"route get {address}")
    wait(lambda: node.connects(node.host.address, "8080"), "the published port")
    web = json.loads(node.ctl("service", "inspect", "--format=json", "web").stdout)[0]
    vip = web["Endpoint"]["VirtualIPs"][-1]["Addr"]
    assert str(IPv4Network(vip, strict=False)) == "198.18.2.0/24"
    wait(lambda: node.connects(vip.partition("/")[0], "80"), "the virtual IP")


def test_network_with_a_chosen_subnet_is_recreated_with_its_settings(node):
    flags = ("--attachable", "--label=team=a b", "--opt=com.docker.network.driver.mtu=1300")
    node.check("network", "create", "--subnet=10.0.5.0/24", *flags, "back")
    node.check("service", "create", "--name=db", "--network=name=back,alias=sql", *SERVER)
    expected = node.network("back").spec
    expected.ClearField("ipam")
    node.ip("route add 10.0.0.0/16 via 10.0.5.254 dev lan0 onlink")

    ((message, fix),) = node.problems().items()
    assert message == "network back (10.0.5.0/24) overlaps this host's gateway 10.0.5.254"
    node.apply(fix)
    assert node.network("back").spec == expected
    (task,) = (task for task in node.tasks() if task.status.state == api.TaskState.RUNNING)
    assert task.networks[0].aliases == ["sql"]
    assert task.networks[0].addresses[0].startswith("198.18.1.")
