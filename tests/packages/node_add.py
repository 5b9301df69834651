"""Grow one Debian 13 server into three managers with `swarmctl node add`, through a real sshd.

Each server has a public default route, and limits SSH connections. The tests run in order and share
one cluster.
"""

import pytest

from tests.packages.manual import ADDRESSES, HAS_THREE_MANAGERS
from tests.packages.real_hosts import LIMIT_SSH, REJECTED_LOGINS, hold_apt_locks
from tests.packages.ssh_access import INSTALL_SSH, allow_login
from tests.support.manual.doc_page import DocPage

pytestmark = pytest.mark.usefixtures("stop_after_a_failure")

(ADD_WORKER,) = DocPage("cluster/nodes.md").blocks("Add a node")
(ADD_MANAGERS,) = DocPage("cluster/failures.md").blocks("Add managers")
ADD_SECOND, ADD_THIRD = (f"cd /srv/dist; {line}" for line in ADD_MANAGERS.splitlines())
ADD_AS_ADMIN = "swarmctl node add ssh://admin@10.0.0.3"
SNAPSHOT = "cat /var/log/dpkg.log; ls /opt/swarmd/releases; pgrep -f 'swarmd ru[n]'; ls /var/tmp"
ADDRESS = "swarmctl node inspect --format '{{.Status.Addr}} {{.ManagerStatus.Addr}}'"
# The pattern does not match itself.
WATCH_COMMAND_LINES = """systemd-run -u watch sh -c \
  'while sleep 0.1; do pgrep -af "SWMTK[N]" >>/run/tokens; done'"""


@pytest.fixture(scope="module")
def layered():
    return True


@pytest.fixture(scope="module")
def servers(cloud):
    template = cloud.add_server("template", "10.0.0.9")
    template.check(f"{INSTALL_SSH}; apt install python3-venv nftables")
    template.check(f"{LIMIT_SSH}\nrm -r /var/lib/apt/lists")
    cloud.power_off(template)
    servers = [
        cloud.add_server(f"node{n}", ADDRESSES[n - 1], template.tree, public=f"198.51.100.{n}")
        for n in (1, 2, 3)
    ]
    servers[0].check("apt update; apt install /srv/dist/*.deb; systemctl enable --now swarmd")
    for server, address in zip(servers, ADDRESSES, strict=True):
        allow_login(servers[0], server, address)
        server.check(WATCH_COMMAND_LINES)
    allow_login(servers[0], servers[2], ADDRESSES[2], "admin")
    # On its own, this setting shares no connection.
    servers[0].check("echo 'ControlPath ~/.ssh/%C' >~/.ssh/config")
    return servers


@pytest.fixture(scope="module")
def node1(servers):
    return servers[0]


def refusal(servers, command):
    """Return the error of a command on the first server, which must change no server."""
    before = [server.run(f"set +e; {SNAPSHOT}") for server in servers]
    status, output = servers[0].run(command)
    assert status == 1, output
    assert [server.run(f"set +e; {SNAPSHOT}") for server in servers] == before
    return output


def block(port):
    chain = f"type filter hook input priority 0; {port} drop;"
    return f"nft 'table inet test {{ chain input {{ {chain} }}; }}'"


def test_unsuitable_host_is_refused(servers, node1):
    assert "not installed on admin@10.0.0.3: add --package" in refusal(servers, ADD_AS_ADMIN)
    servers[2].check("mv /etc/sudoers.d/admin /root")
    assert "sudo without a password" in refusal(servers, ADD_AS_ADMIN)
    servers[2].check("mv /root/admin /etc/sudoers.d; hostname node1")
    assert "has the hostname node1" in refusal(servers, ADD_THIRD)
    servers[2].check("hostname node3")
    node1.check(block("tcp dport 4242"))
    assert "a manager at 198.51.100.1:4242, 10.0.0.1:4242" in refusal(servers, ADD_THIRD)
    node1.check("nft delete table inet test")


def test_advice_of_a_cloud_image_is_shown(servers):
    servers[1].check("""
        sed -i.old 's/^/command="echo Please login as admin;echo;exit 142" /' ~/.ssh/authorized_keys
    """)
    assert "Please login as admin" in refusal(servers, ADD_SECOND)
    servers[1].check("mv ~/.ssh/authorized_keys{.old,}")
    servers[0].check("ssh -O exit root@10.0.0.2")


def test_rerun_completes_the_work_of_a_killed_client(servers, node1):
    node1.check(f"systemd-run -u client bash -c '{ADD_SECOND}'")
    servers[1].wait("[ -d /opt/swarmd/releases ]")
    node1.check("systemctl kill --signal=KILL client")
    output = node1.check(ADD_SECOND)
    assert "Installing" not in output
    assert output.splitlines()[-3:] == [
        "all 2 nodes can reach each other",
        "Warning: 2 managers tolerate no more failures than 1: add another one",
        "node2 is ready as a manager: the cluster has 2 nodes and 2 managers",
    ]


def test_managers_use_the_named_network_after_a_reboot(cloud, servers, node1):
    cloud.power_off(servers[1])
    cloud.power_on(servers[1])
    node1.wait("[ $(swarmctl node ls | grep -cE 'Ready.*(Leader|Reachable)') = 2 ]")
    assert node1.check("swarmctl node check") == "all 2 nodes can reach each other"
    assert node1.check(f"{ADDRESS} node2") == "10.0.0.2 10.0.0.2:4242"
    assert "198.51.100" not in node1.check("ss -Htn state established; bridge fdb")
    servers[1].check(WATCH_COMMAND_LINES)


def test_failed_join_leaves_no_token_and_no_cluster(servers, node1):
    node3 = servers[2]
    node3.check("""
        mkdir /run/systemd/system/swarmd.service.d
        printf '[Service]\nExecStartPre=false\n' >/run/systemd/system/swarmd.service.d/fail.conf
    """)
    status, output = node1.run(f"{ADD_AS_ADMIN} --package /srv/dist/*.tar.gz")
    assert (status, "cannot join the cluster" in output) == (1, True), output
    assert node3.run("grep -rl 'SWMTK[N]' /var/lib/swarmd") == (1, "")
    assert node3.run("systemctl is-enabled swarmd")[1] == "disabled"
    assert node3.run("systemctl is-active swarmd")[1] in ("inactive", "failed")
    node3.check("rm -r /run/systemd/system/swarmd.service.d; systemctl daemon-reload")


def test_member_of_another_cluster_is_refused(servers):
    for change in ("swarmd start", "swarmd stop", "mv /opt/swarmd /opt/away"):
        servers[2].check(change)
        assert "belongs to another cluster" in refusal(servers, ADD_THIRD)
    servers[2].check("mv /opt/away /opt/swarmd; swarmd leave --force")


def test_worker_gets_nginx_if_the_proxy_selects_it(servers, node1):
    node1.run("swarmctl proxy enable --constraint node.hostname==node3")
    servers[2].check(hold_apt_locks(until='pgrep -f "nginx.servic[e]" && sleep 3'))
    assert "node3 is ready as a worker" in node1.check(ADD_AS_ADMIN)
    assert node1.check("swarmctl node inspect --format '{{.Status.Addr}}' node3") == ADDRESSES[2]
    servers[2].check("curl -s localhost")
    assert "ssh://admin@10.0.0.3" in node1.check("swarmctl node inspect node3")


def test_removed_node_must_leave_first(servers, node1):
    servers[2].check("swarmd stop")
    node1.check("swarmctl node rm --force node3")
    assert "was removed from this cluster" in refusal(servers, ADD_THIRD)
    servers[2].check("swarmd leave --force")
    node1.check(ADD_AS_ADMIN)


def test_own_etcd_service_is_left_alone(servers):
    servers[2].check("apt purge etcd-server; systemd-run -u etcd sleep 1d")
    assert "etcd.service exists" in refusal(servers, ADD_THIRD)
    servers[2].check("systemctl is-active etcd; systemctl stop etcd")


def test_remote_client_promotes_a_stopped_worker(servers, node1):
    servers[2].check("swarmd stop; systemctl disable swarmd")
    node1.check("swarmctl cluster update --autolock")
    output = node1.check(f"export SWARM_HOST=ssh://10.0.0.2; {ADD_THIRD}")
    assert "run `swarmd unlock` on node3" in output
    assert output.endswith("the cluster has 3 nodes and 3 managers")
    servers[2].check(f"{HAS_THREE_MANAGERS}; swarmctl cluster update --no-autolock")


def test_rerun_changes_nothing(servers, node1):
    node1.check("swarmctl node drain node3")  # it cannot run the connectivity probe
    before = [server.run(f"set +e; {SNAPSHOT}") for server in servers]
    for command in (ADD_SECOND, f"cd /srv/dist; {ADD_WORKER}"):
        assert node1.check(command).endswith("node2 is already a manager: nothing changed")
    assert [server.run(f"set +e; {SNAPSHOT}") for server in servers] == before


def test_no_token_or_copy_remains(servers):
    for server in servers:
        assert server.check("cat /run/tokens; find /var/tmp -name 'swarmd-package*'") == ""
        assert "SWMTKN" not in server.check("journalctl")
        assert server.run("grep -rl 'SWMTK[N]' /etc /var/lib/swarmd /var/tmp /tmp") == (1, "")


def test_firewall_has_rejected_no_login(servers):
    assert [server.check(REJECTED_LOGINS) for server in servers] == ["0"] * 3


def test_only_swarmd_starts_at_boot(cloud, servers):
    cloud.power_off(servers[2])
    cloud.power_on(servers[2])
    servers[2].wait(HAS_THREE_MANAGERS)
    for server in servers:
        assert server.run("systemctl is-enabled swarmd etcd")[1].split() == ["enabled", "disabled"]
        assert server.check("journalctl -q -t etcd; journalctl -q -u nginx") == ""
