"""The links by which the DNS server identifies tasks do not accumulate."""

from swarmd.state.state_dir import StateDir
from tests.support.network.networks import NetNode, lan
from tests.support.nodes.cluster import wait


def test_links_are_deleted_with_their_tasks_and_at_startup():
    def ctl(command):
        result = node.ctl(*command.split())
        assert result.returncode == 0, result.stderr

    def wait_for_links(count):
        def have_count():
            return all(len(list(path.iterdir())) == count for path in directories)

        wait(have_count, f"{count} links in each directory")

    with (
        lan() as net,
        NetNode(net.host(), "--networks=auto", "--engine-addr=supervisor://") as node,
    ):
        node.start()
        state = StateDir(node.state_dir)
        directories = state.dns_clients, state.volatile.dns_clients
        ctl("network create --driver overlay back")
        for name, flags in {"kept": "", "plain": "", "private": "--private-network"}.items():
            ctl(f"service create --detach --name {name} --network back {flags} host sleep 1d")
        node.wait_running("", 3)
        wait_for_links(3)
        ctl("service rm plain private")
        wait_for_links(1)

        for path in directories:
            (path / "10.9.9.9").symlink_to("../../tasks/gone/asks.json")
        assert node.swarmd("restart").returncode == 0
        wait_for_links(1)
        assert node.ctl_process("exec", "kept", "getent", "hosts", "kept").returncode == 0
