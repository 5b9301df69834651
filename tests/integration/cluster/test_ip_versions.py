"""Clusters with the default listen address, also on hosts that have only one IP version."""

import contextlib
import re
import shutil
import subprocess
import sys

import pytest

from swarmd.state.state_dir import StateDir
from tests.support.network.networks import NetNode, lan
from tests.support.nodes.cluster import wait
from tests.support.paths import ROOT
from tests.support.versions.releases import (
    RELEASES,
    UpgradableNode,
    check_out,
    install_release,
    switch_release,
)

IPV4_ROUTE = "ip route add default dev lan0"
IPV6_ONLY = """
    ip -4 address flush dev lan0
    ip address add fd77::$1/64 dev lan0 nodad
    ip -6 route add default dev lan0
"""


class DefaultNode(NetNode):
    """A node without a listen address."""

    def argv(self, *args):
        return [arg for arg in super().argv(*args) if not arg.startswith("--listen-remote-api")]

    def restart(self, *options):
        self.kill_all()
        self.options = options
        self.run()

    @property
    def listeners(self):
        command = self.host.enter("ss", "-Hltn", "sport = 4242")
        return subprocess.check_output(command, text=True).split()[3::5]


class UpgradableDefaultNode(DefaultNode, UpgradableNode):
    pass


@contextlib.contextmanager
def cluster(size, setup, role):
    """Yield the printed join address, and the nodes after they have joined through it."""
    with lan() as net, contextlib.ExitStack() as stack:
        nodes = [stack.enter_context(DefaultNode(net.host())) for _ in range(size)]
        for number, node in enumerate(nodes, 1):
            subprocess.run(node.host.enter("sh", "-ec", setup, "-", str(number)), check=True)
        nodes[0].run()
        instructions = nodes[0].ctl("cluster", "join-token", role).stdout
        address, token = re.search(r"--join-addr (\S+) --join-token (\S+)", instructions).groups()
        for node in nodes[1:]:
            node.join(address, token)
        yield address, nodes


def test_port_opens_with_a_join_token_and_stays_open():
    with lan() as net, DefaultNode(net.host()) as node:
        node.run()
        assert "SWMTKN" in node.ctl("cluster", "inspect").stdout
        node.restart()
        assert node.listeners == ["127.0.0.1:4242"]

        result = node.ctl("cluster", "join-token", "-q", "worker")
        assert result.stdout == f"{node.worker_token}\n"
        assert "now listens on 0.0.0.0:4242" in result.stderr
        assert node.listeners == ["*:4242"]
        node.restart()
        assert node.listeners == ["*:4242"]

        node.environment["SWARMD_LISTEN_REMOTE_API"] = "127.0.0.1:4242"
        node.restart()
        assert "only reachable from this host" in node.ctl("cluster", "join-token", "worker").stdout
        assert node.listeners == ["127.0.0.1:4242"]


@pytest.mark.parametrize("is_open", [False, True], ids=["same host", "another host"])
def test_restore_is_refused_while_the_old_manager_responds(tmp_path, is_open):
    (tmp_path / "key").write_text("a long passphrase")
    backup = f"--passphrase-file={tmp_path}/key", f"{tmp_path}/backup"
    with lan() as net, DefaultNode(host := net.host()) as old:
        subprocess.run(host.enter("sh", "-c", IPV4_ROUTE), check=True)
        old.run()
        if is_open:
            old.ctl("cluster", "join-token", "worker").check_returncode()
        old.ctl("backup", *backup).check_returncode()
        with DefaultNode(net.host() if is_open else host) as new:
            for flags, status in [(["--dry-run"], 0), ([], 1), (["--force"], 1)]:
                result = new.swarmd("restore", *flags, *backup)
                assert (result.returncode, "is still running at" in result.stderr) == (status, True)
            old.kill_all()
            new.swarmd("restore", *backup).check_returncode()


def test_port_that_cannot_open_stays_on_loopback():
    with lan() as net, DefaultNode(net.host()) as node:
        node.run()
        server = (sys.executable, "-m", "http.server", "-b", node.host.address, "4242")
        with subprocess.Popen(node.host.enter(*server)) as other:
            try:
                wait(lambda: node.address in node.listeners, "the other server")
                result = node.ctl("cluster", "join-token", "worker")
            finally:
                other.kill()
        assert (result.returncode, result.stdout) == (1, "")
        assert "cannot listen on 0.0.0.0:4242: it is in use" in result.stderr
        assert node.listeners == ["127.0.0.1:4242"]
        assert node.ctl("cluster", "join-token", "worker").returncode == 0


def test_port_is_open_with_an_advertised_address_or_stored_peers():
    with lan() as net, DefaultNode(net.host()) as manager, DefaultNode(net.host()) as worker:
        manager.restart(f"--advertise-remote-api={manager.address}")
        worker.join(manager.address, manager.worker_token)
        StateDir(manager.state_dir).remote_port_opened.unlink()  # as after a restore or an upgrade
        manager.restart()
        assert manager.listeners == ["*:4242"]


@pytest.mark.parametrize("has_worker", [False, True])
def test_upgrade_closes_the_port_only_on_a_single_server(has_worker):
    with lan() as net, UpgradableDefaultNode(net.host()) as node, NetNode(net.host()) as worker:
        source = check_out(RELEASES["0.8.0"], node.root / "source")
        node.use(install_release(source, node.root / "old"))
        node.start()
        assert node.listeners == ["*:4242"]
        if has_worker:
            worker.join(node.address, node.worker_token)
        switch_release(node, install_release(ROOT, node.root / "new"))
        assert node.listeners == ["*:4242" if has_worker else "127.0.0.1:4242"]


@pytest.mark.parametrize("setting", ["conf/all/disable_ipv6", "bindv6only"])
def test_ipv4_works_with_any_ipv6_setting(setting):
    setup = f"echo 1 >/proc/sys/net/ipv6/{setting}; {IPV4_ROUTE}"
    with cluster(2, setup, "worker") as (address, (manager, worker)):
        assert address == "10.0.0.1:4242"
        assert manager.node(worker.id).status.addr == "10.0.0.2"


@pytest.mark.skipif(not shutil.which("etcd"), reason="etcd is not installed")
def test_three_ipv6_managers_survive_the_loss_of_the_first():
    with cluster(3, IPV6_ONLY, "manager") as (address, (first, second, third)):
        assert address == "[fd77::1]:4242"
        wait(lambda: third.ctl("node", "ls").stdout.count("Reachable") == 2, "three managers", 120)
        for number, node in enumerate((first, second, third), 1):
            assert third.node(node.id).manager_status.addr == f"[fd77::{number}]:4242"
        first.kill_all()
        update = ("node", "update", "--label-add=written=yes", third.id)
        wait(lambda: second.ctl(*update).returncode == 0, "a new leader", 120)
