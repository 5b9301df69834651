"""Convert the installed units of Debian's packages and run them.

The node has its own network and mount namespaces, so the host's ports and data are not used.
tests/vm/protections.py compares the same units with systemd.
"""

import os
import shutil
import subprocess
from pathlib import Path

import psutil
import pytest

from tests.support.network.networks import NetNode, lan
from tests.support.nodes.cluster import wait
from tests.support.objects.conversion import Workspace

pytestmark = pytest.mark.timeout(180)

UNITS = Path("/lib/systemd/system")
FILES = ("redis-server.service", "memcached.service", "nginx.service", "postgresql@.service")
SETUP = """
for path in /run /var/log /var/lib/redis /var/lib/nginx /var/lib/postgresql /etc/postgresql; do
  mount -t tmpfs -o mode=755 none $path
done
install -d -o redis /var/lib/redis /var/log/redis
install -d -o memcache /run/memcached
install -d -o postgres /run/postgresql
mkdir /var/log/nginx
exec "$@"
"""
# A container may lack CAP_SYS_RESOURCE and a journal.
DROP_IN = "[Service]\nLimitNOFILE=\nOOMScoreAdjust=\nSyslogIdentifier="


class IsolatedNode(NetNode):
    def argv(self, command: str = "run", *options: str) -> list[str]:
        argv = super(NetNode, self).argv(command, *options)
        return self.host.enter("unshare", "--mount", "sh", "-ec", SETUP, "sh", *argv)

    def shell(self, script: str) -> list[str]:
        return ["nsenter", "--mount", "--net", f"--target={self.pid}", "sh", "-ec", script]

    def output(self, script: str) -> str:
        return subprocess.run(
            self.shell(script), stdout=subprocess.PIPE, text=True, check=False
        ).stdout

    def deploy(self, unit: str, request: str, response: str) -> int:
        """Convert and deploy a unit, wait for the response to a request, and return the PID."""
        workspace = Workspace(self.root)
        path = self.root / "lib/systemd/system" / f"{unit}.service"
        workspace.write({"stack.yml": workspace.convert("systemd", "--no-pin", path).text})
        result = self.ctl("stack", "deploy", "--detach", "-c", str(self.root / "stack.yml"), "deb")
        assert result.returncode == 0, result.stderr
        (pid,) = self.wait_running("", 1).values()
        wait(lambda: response in self.output(request), f"a response from {unit}")
        return pid

    def remove_stack(self) -> None:
        assert self.ctl("stack", "rm", "deb").returncode == 0
        self.settled()
        assert not self.output("ss -Hltn 'sport != 4242'")


@pytest.fixture
def node():
    if missing := [name for name in FILES if not (UNITS / name).exists()]:
        pytest.skip(f"not installed: {', '.join(missing)}")
    with lan() as net, IsolatedNode(net.host()) as node:
        Workspace(node.root).write({"lib/systemd/system/service.d/test.conf": DROP_IN})
        for name in FILES:
            shutil.copy(UNITS / name, node.root / "lib/systemd/system")
        node.run()
        yield node


def assert_protected(node, pid):
    root = Path(f"/proc/{pid}/root")
    for path in ("usr", "etc", "proc/sys", "sys/fs/cgroup"):
        assert os.statvfs(root / path).f_flag & os.ST_RDONLY, path
    assert not Path(f"{root}{node.log_path}").exists()
    assert not any(path.is_block_device() for path in (root / "dev").iterdir())
    assert "NoNewPrivs:\t1" in Path(f"/proc/{pid}/status").read_text()


def test_redis(node):
    pid = node.deploy("redis-server", "redis-cli save", "OK")
    assert psutil.Process(pid).username() == "redis"
    assert_protected(node, pid)
    assert os.statvfs(f"/proc/{pid}/root/var/lib").f_flag & os.ST_RDONLY
    assert not list(Path(f"/proc/{pid}/root/root").iterdir())
    node.remove_stack()
    assert node.output("ls /var/lib/redis") == "dump.rdb\n"


def test_memcached(node):
    pid = node.deploy("memcached", "echo version | busybox nc 127.0.0.1 11211", "VERSION")
    assert psutil.Process(pid).username() == "memcache"
    assert_protected(node, pid)
    node.remove_stack()


def test_nginx(node):
    node.deploy("nginx", "busybox wget -qO- http://127.0.0.1/", "nginx")
    node.remove_stack()


def test_postgresql_shuts_down_cleanly_with_a_connected_client(node):
    installation = max(Path("/usr/lib/postgresql").iterdir())
    version, psql = installation.name, "runuser -u postgres -- psql -Atc"
    node.output(f"pg_createcluster --locale=C {version} main")
    node.deploy(f"postgresql@{version}-main", f"{psql} 'select 6 * 7'", "42")
    with subprocess.Popen(node.shell(f"{psql} 'select pg_sleep(100)'")):
        query = f"{psql} 'select wait_event from pg_stat_activity'"
        wait(lambda: "PgSleep" in node.output(query), "a connected client")
        node.remove_stack()
    state = node.output(f"{installation}/bin/pg_controldata /var/lib/postgresql/{version}/main")
    assert " shut down\n" in state
