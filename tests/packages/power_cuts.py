"""What has exited with 0 on Debian 13 survives a power cut that loses unsynced writes.

The state directory has its own disk, so that its syncs save nothing in /etc. XFS loses the most.
"""

import itertools

import pytest

from tests.packages.supervisor_site import MOVE, SETTLED
from tests.support.faults import power

pytestmark = pytest.mark.timeout(1800)
INSTALL = "apt update; apt install supervisor /srv/dist/swarmd_*.deb"
START = "systemctl enable swarmd; swarmd start"
PROGRAM = f"""
    printf '[program:mailer]\\ncommand=sleep 2d\\n' >/etc/supervisor/conf.d/mailer.conf
    supervisorctl update; {SETTLED}
"""
NUMBERS = itertools.count(1)
PARENT = "ps -o args= -p $(ps -o ppid= -p $(pgrep -fx 'sleep 2d'))"


@pytest.fixture(scope="module")
def layered():
    if reason := power.unmet_requirement():
        pytest.skip(reason)
    return True


@pytest.fixture(scope="module")
def installed(cloud):
    server = cloud.add_server("image", "10.0.0.100")
    server.check(INSTALL)
    cloud.power_off(server)
    return server.tree


@pytest.fixture
def add(cloud, installed):
    servers = []

    def add_server(disk="xfs-lost", image=installed):
        name, address = f"node{next(NUMBERS)}", f"10.0.0.{len(servers) + 1}"
        servers.append(cloud.add_server(name, address, image, disk=disk))
        servers[-1].check("install -d -m 700 /var/lib/swarmd/log; sync -f / /var/lib/swarmd")
        return servers[-1]

    yield add_server
    for server in servers:
        if not server.has_halted():
            cloud.destroy(server)


def cut(cloud, server):
    cloud.cut_power(server)
    cloud.power_on(server)


def test_guard_refuses_another_disk(cloud, add, tmp_path):
    server, disk = add(), power.Disk(tmp_path / "image", "xfs-lost")
    with pytest.raises(ValueError, match="is not on a loop device of"):
        disk.stop(server.tree / "var/lib/swarmd")
    server.check("touch /var/lib/swarmd/file")


def test_installation_and_removal(cloud, add):
    server = add(image=None)
    server.check(f"rmdir /var/lib/swarmd/log; sync -f /var/lib/swarmd; {INSTALL}")
    cut(cloud, server)
    server.check(f"test -d /var/lib/swarmd/log; {START}; apt remove swarmd")
    cut(cloud, server)
    assert server.run("ls -d /opt/swarmd /etc/swarmd 2>/dev/null")[1] == ""


def test_first_start_and_leave(cloud, add):
    server = add()
    server.check(f"{START} --hostname first; swarmd start bot -- sh -c 'exec sleep 1d'")
    cut(cloud, server)
    assert server.task_pid().isdecimal()
    assert "first" in server.check("swarmctl node ls")
    server.check("swarmd leave --force")
    cut(cloud, server)
    server.check("swarmd start")
    assert server.check("swarmctl service ls -q") == ""


@pytest.mark.parametrize("disk", ["xfs-lost", "xfs-empty"])
def test_files_that_the_node_has_applied(cloud, add, disk):
    server = add(disk)
    server.check(f"""
        {START}; sync -f /
        echo 'listen-remote-api = "127.0.0.1:4242"' >/etc/swarmd/new.toml
        mv /etc/swarmd/{{new,swarmd}}.toml
        swarmd restart
        echo COLOR=red >/srv/env
        swarmd start bot --node-env-file /srv/env -- sh -c 'exec sleep 1d'
    """)
    cut(cloud, server)
    assert "COLOR=red" in server.check(f"cat /proc/{server.task_pid()}/environ")
    assert "127.0.0.1:4242" in server.check("ss -ltn")


def test_move_from_supervisord_and_back(cloud, add):
    server = add()
    server.check(f"{PROGRAM} systemctl start swarmd; {MOVE}")
    cut(cloud, server)
    server.wait("supervisorctl status mailer && swarmd status --check", 100)
    server.check("swarmd rollback --to supervisord supervisor")
    cut(cloud, server)
    server.wait("supervisorctl status mailer", 100)
    assert "/usr/bin/supervisord" in server.check(PARENT)


def test_worker_serves_its_ports_without_a_manager(cloud, add):
    manager, worker = add(), add()
    manager.check(START)
    token = manager.check("swarmctl cluster join-token -q worker 2>/dev/null")
    worker.check(
        f"{START} --join-addr 10.0.0.1:4242 --join-token {token}; echo up >/srv/index.html"
    )
    worker.check("sync -f /")
    manager.check("""
        swarmctl service create --name web --constraint node.role==worker --publish 8080:8000 \\
          host busybox httpd -f -p 8000 -h /srv
        swarmd restart web
    """)
    cloud.cut_power(worker)
    cloud.cut_power(manager)
    cloud.power_on(worker)
    cloud.client.wait("curl -m 2 10.0.0.2:8080 | grep up", 100)
