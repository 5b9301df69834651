"""swarmctl and the Docker CLI on another host, as an unprivileged user, through a real sshd."""

import contextlib
import json
import pwd
import re
import shutil
import signal
import subprocess
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

import pexpect
import psutil
import pytest

from swarmd.system.sandbox.sandbox_support import find_obstacle
from tests.fakes.running_node import is_alive
from tests.support.manual.doc_page import DocPage
from tests.support.network.networks import Lan, NetNode, lan
from tests.support.nodes.cluster import wait
from tests.support.servers.ssh import FORCED_COMMAND, Laptop, Sshd, account
from workers.web.dashboard.links import MAX_LINKS_PER_USER

pytestmark = pytest.mark.timeout(280)
COUNTER = "i=0; while :; do i=$((i+1)); echo $i; sleep 0.05; done"


@dataclass
class Site:
    """Two managers and a worker. `ci` has a forced command, and `admin` has a shell."""

    net: Lan
    laptop: Laptop
    first: Sshd
    second: Sshd
    worker: Sshd
    ci: pwd.struct_passwd
    admin: pwd.struct_passwd

    def ctl(self, *args: str, status: int = 0, stdin: str = "") -> str:
        """Run swarmctl on the laptop as the admin."""
        command = ("swarmctl", "-H", self.first.url(self.admin), *args)
        return self.laptop.run(*command, status=status, stdin=stdin).stdout

    def terminal(self, *args: str) -> pexpect.spawn:
        """Start swarmctl on the laptop as the admin, on a terminal of 31 rows and 97 columns."""
        program, *argv = self.laptop.argv("swarmctl", "-H", self.first.url(self.admin), *args)
        options = {"env": self.laptop.environment, "cwd": self.laptop.home}
        return pexpect.spawn(program, argv, timeout=60, dimensions=(31, 97), **options)

    def error(self, url: str, *variables: str) -> str:
        return self.laptop.run(*variables, "swarmctl", "-H", url, "node", "ls", status=1).stderr

    def as_root(self, *args: str) -> str:
        result = self.first.node.ctl(*args)
        assert 0 == result.returncode, result.stderr
        return result.stdout


@pytest.fixture(scope="module")
def site() -> Iterator[Site]:
    with contextlib.ExitStack() as stack:
        net = stack.enter_context(lan())
        ci, admin = (stack.enter_context(account()) for _ in range(2))
        hosts = [net.host() for _ in range(3)]
        laptop = stack.enter_context(Laptop(net.host()))
        servers = []
        for number, host in enumerate(hosts, 1):
            subprocess.run(host.enter("ip", "route", "add", "default", "dev", "lan0"), check=True)
            node = NetNode(host, f"--hostname=node{number}", "--engine-addr=supervisor://")
            node.environment["PATH"] = "/usr/sbin:/usr/bin:/sbin:/bin"  # for Debian's Python
            del node.environment["SWARMD_NETWORKS"]
            servers.append(stack.enter_context(Sshd(stack.enter_context(node), laptop)))
            servers[-1].authorize(ci, FORCED_COMMAND)
            servers[-1].authorize(admin)
        first, second, worker = (server.node for server in servers)
        first.run()
        second.join(first.address, first.cluster.root_ca.join_tokens.manager)
        worker.join(first.address, first.worker_token)
        site = Site(net, laptop, *servers, ci, admin)
        for name in ("node2", "node3"):  # one node is enough to build the tutorial's code
            site.as_root("node", "update", "--availability=pause", name)
        site.as_root("role", "grant", "admin", "--user", admin.pw_name)
        grant = ("--stack", "shop", "--run-as", "www-data", "--domain", "shop.localhost")
        site.as_root("role", "grant", "deployer", "--user", ci.pw_name, *grant, "--private-network")
        site.as_root("service", "create", "--name=counter", "host", "sh", "-c", COUNTER)
        yield site


def read_until(stream, text: str) -> str:
    lines = []
    for line in stream:
        lines.append(line)
        if text in line:
            return "".join(lines)
    raise AssertionError(f"no {text!r} in: {''.join(lines)}")


def write_tutorial_project(laptop: Laptop) -> None:
    """Write the tutorial's files. Without a package index, the nodes use Debian's packages."""
    modules = ["/usr/bin/python3", "-c", "import ensurepip, flask, gunicorn, redis"]
    has_servers = shutil.which("nginx") and shutil.which("redis-server")
    if not has_servers or subprocess.run(modules, check=False).returncode:
        pytest.skip("requires nginx, redis-server and python3-{flask,gunicorn,redis,venv}")
    if obstacle := find_obstacle():
        pytest.skip(f"requires a kernel with sandboxes: {obstacle.cause}")
    page = DocPage("cluster/tutorial.md").text
    laptop.run("sh", "-ec", re.findall(r"```sh\n(mkdir -p shop/app.*?)```", page, re.DOTALL)[0])
    for name, text in re.findall(r"Save this as `(.*?)`:\n\n```\w+\n(.*?)```", page, re.DOTALL):
        offline = text.replace("-m venv", "-m venv --system-site-packages")
        offline = offline.replace(".venv/bin/gunicorn", ".venv/bin/python -m gunicorn")
        laptop.run("tee", f"shop/{name}", stdin=offline)


def test_deployer_ships_and_rolls_back_the_tutorial_stack(site: Site):
    laptop, shop = site.laptop, "https://shop.localhost"
    write_tutorial_project(laptop)
    laptop.run("sed", "-i", "s/^  sandbox: true/&\\n  private_network: true/", "shop/compose.yml")
    site.as_root("proxy", "enable", "--constraint=node.hostname==node1")
    curl = ("curl", "-fsS", "--cacert", "ca.crt", "--resolve", "shop.localhost:443:10.0.0.1")
    ctl = (f"SWARM_HOST={site.first.url(site.ci)}", "swarmctl")
    deploy = (*ctl, "deploy", "--name", "shop", "--timeout", "10m", "shop/compose.yml")

    def release() -> int:
        return json.loads(laptop.run(*curl, shop).stdout)["release"]

    assert "deployer" in laptop.run(*ctl, "whoami").stdout
    with laptop.spawn(*deploy) as process:
        read_until(process.stdout, "Creating service")
        with site.net.partition(laptop.host):  # only ssh's keepalives can detect this
            read_until(process.stderr, "Waiting up to 60 s for swarmd")
        output = process.communicate()
        assert 0 == process.returncode, output
    laptop.run("tee", "ca.crt", stdin=laptop.run(*ctl, "proxy", "ca").stdout)
    assert 1 == release()

    laptop.run("sed", "-i", "s/^RELEASE = 1/RELEASE = 2/", "shop/app/shop.py")
    laptop.run(*deploy)
    assert 2 == release()
    with laptop.spawn(*ctl, "logs", "-f", "shop_worker") as process:
        laptop.run(*curl, "-X", "POST", f"{shop}/orders")
        read_until(process.stdout, "release 2 shipped order 1")

    laptop.run(*ctl, "rollback", "shop")
    assert 1 == release()
    assert site.ci.pw_name in laptop.run(*ctl, "stack", "history", "shop").stdout
    assert "www-data\n" == laptop.run(*ctl, "exec", "shop_worker", "id", "-un").stdout
    laptop.run(*ctl, "service", "logs", "counter", status=1)
    laptop.run(*ctl, "rm", "shop")


@pytest.mark.parametrize("tail", ["all", "2"])
def test_logs_continue_on_another_manager(site: Site, tail: str):
    hosts = ",".join(server.url(site.admin) for server in (site.second, site.first))
    for marker in site.laptop.home.glob("swarmctl-*/*.failed"):
        marker.unlink()
    command = ("swarmctl", "-H", hosts, "logs", "-f", "--raw", f"--tail={tail}", "counter")
    with site.laptop.spawn(*command) as process:
        output = "".join(process.stdout.readline() for _ in range(5))
        site.second.__exit__()
        try:
            read_until(process.stderr, "Waiting up to 60 s for swarmd")
            latest = int(site.as_root("logs", "--raw", "--tail=1", "counter"))
            output += read_until(process.stdout, str(latest + 20))
        finally:
            site.second.__enter__()
        process.send_signal(signal.SIGINT)
        assert 130 == process.wait()
    numbers = [int(line) for line in output.split()]
    assert list(range(numbers[0], latest + 21)) == numbers


def test_context_skips_unusable_hosts(site: Site):
    laptop, admin = site.laptop, site.admin
    urls = (f"{site.first.url(admin)}:23", site.worker.url(admin), site.second.url(admin))
    laptop.run("swarmctl", "context", "create", "prod", *(f"--host={url}" for url in urls))
    inspect = ("swarmctl", "--context=prod", "node", "inspect", "self", "--format={{.ID}}")
    result = laptop.run(*inspect)
    assert site.second.node.id == result.stdout.strip()
    assert f"skipped {admin.pw_name}@10.0.0.1:23: connection refused" in result.stderr
    assert (
        f"skipped {admin.pw_name}@10.0.0.3: swarmd is starting there, or runs as a worker"
        in result.stderr
    )
    assert "" == laptop.run(*inspect).stderr


def test_connection_is_reused_and_private(site: Site):
    site.ctl("node", "ls")
    logins = site.first.log.count("Accepted publickey")
    assert "counter" in site.ctl("service", "ls")
    assert logins == site.first.log.count("Accepted publickey")
    (directory,) = site.laptop.home.glob("swarmctl-*")
    assert 0o700 == directory.stat().st_mode & 0o777


def test_ssh_config_applies(site: Site):
    config, admin = site.laptop.home / ".ssh/config", site.admin.pw_name
    config.write_text(
        f"Host prod\nHostName 10.0.0.1\nUser {admin}\nProxyJump {admin}@10.0.0.3\n"
        "RequestTTY force\nRemoteCommand top\nControlMaster auto\nControlPath ~/own\n"
        "ControlPersist 30\n"
    )
    try:
        assert "node1" in site.laptop.run("swarmctl", "-H", "ssh://prod", "node", "ls").stdout
    finally:
        config.unlink()
    assert (site.laptop.home / "own").is_socket()
    assert f"Accepted publickey for {admin} from 10.0.0.3" in site.first.log


def test_files_and_streams(site: Site):
    laptop, remote = site.laptop, f"counter:{site.first.node.root}/copy"
    laptop.run("sh", "-c", "mkdir data && head -c 5000000 /dev/urandom > data/file")
    site.ctl("cp", "data", remote)
    site.ctl("cp", remote, "returned")
    laptop.run("diff", "-r", "data", "returned")
    assert "ABC" == site.ctl("exec", "-i", "counter", "tr", "a-z", "A-Z", stdin="abc")
    site.ctl("backup", "--passphrase", "cluster.backup", stdin="correct horse battery\n")
    assert (laptop.home / "cluster.backup").stat().st_size


def test_daily_commands_through_a_follower(site: Site):
    swarmd = f"SWARM_HOST={site.second.url(site.admin)}", "swarmd"
    site.as_root("service", "create", "--name=idle", "--update-monitor=1ms", "host", "sleep", "1d")
    assert site.laptop.run(*swarmd, "stop", "idle").stdout.startswith("Stopped idle through node2")
    assert site.laptop.run(*swarmd, "status", "idle", status=3).stdout.startswith("idle: stopped")
    assert "remote" in site.laptop.run(*swarmd, "start", "x", "--", "true", status=2).stderr
    assert site.laptop.run(*swarmd, "rm", "idle").stdout == "Removed idle\n"
    assert "on this server" in site.worker.node.swarmd("status").stdout


def test_exec_has_a_terminal(site: Site):
    with site.terminal("exec", "-it", "counter", "sh") as child:
        child.expect("# ")
        child.sendline("stty size; exit 7")
        child.expect("31 97")
        child.expect(pexpect.EOF)
    assert 7 == child.exitstatus


def test_dropped_exec_names_the_connection(site: Site):
    url = site.first.url(site.admin)
    with site.laptop.spawn(
        "swarmctl", "-H", url, "exec", "counter", "sh", "-c", "echo started; exec sleep 100"
    ) as process:
        read_until(process.stdout, "started")
        site.first.drop_connections()
        assert (
            f"the SSH connection to {site.admin.pw_name}@10.0.0.1 was lost"
            in process.communicate()[1]
        )
        assert process.returncode


def test_killed_client_ends_its_exec(site: Site):
    command = ("exec", "counter", "sh", "-c", "echo $$; exec sleep 100")
    with site.laptop.spawn("swarmctl", "-H", site.first.url(site.admin), *command) as process:
        pid = int(process.stdout.readline())
    wait(lambda: not is_alive(pid), "the end of the command")


def test_ssh_can_prompt_and_survives_ctrl_c(site: Site):
    config = site.laptop.home / ".ssh/config"
    config.write_text("HostKeyAlias prompted\n")
    try:
        with site.terminal("logs", "-f", "--tail=1", "counter") as child:
            child.expect("continue connecting")
            child.sendline("yes")
            child.expect("counter.1")
            (ssh,) = (p for p in psutil.Process(child.pid).children() if p.status() != "zombie")
            ssh.send_signal(signal.SIGINT)  # commands need the connection to clean up
            assert 0 == child.expect([r"(counter\.1[^\n]*\n.*?){20}", "Waiting"])
            assert b"Waiting" not in child.before + child.after
            child.sendintr()
            child.expect(pexpect.EOF)
    finally:
        config.unlink()
    assert 130 == child.exitstatus


def test_completion_lists_remote_names(site: Site):
    words = f"COMP_WORDS=swarmctl -H {site.first.url(site.admin)} service logs cou"
    site.ctl("node", "ls")  # completion has too little time for a login on a busy machine
    result = site.laptop.run(words, "COMP_CWORD=5", "_SWARMCTL_COMPLETE=bash_complete", "swarmctl")
    assert "plain,counter" in result.stdout


def test_dashboard_is_forwarded_to_this_user_only(site: Site):
    laptop = site.laptop
    with laptop.spawn("swarmctl", "-H", site.first.url(site.ci), "ui", "--print") as process:
        link = process.stdout.readline().strip()
        assert link, process.communicate()
        other = laptop.argv("curl", "-fs", link, user=site.admin)
        assert subprocess.run(other, check=False, capture_output=True).returncode
        assert "<html" in laptop.run("curl", "-fsS", link).stdout
        for _ in range(MAX_LINKS_PER_USER + 1):  # connections must not count as links
            assert "already been used" in laptop.run("curl", "-sS", link).stdout
        process.send_signal(signal.SIGINT)
        assert 130 == process.wait()


def test_dashboard_links_are_revoked_on_every_manager(site: Site):
    link = site.second.node.ctl("ui", "--print").stdout.strip()
    site.ctl("-H", site.second.url(site.admin), "ui", "--end")
    page = subprocess.check_output(site.second.node.host.enter("curl", "-sS", link), text=True)
    assert "already been used" in page


@pytest.mark.skipif(not shutil.which("docker"), reason="the Docker CLI is not installed")
def test_docker_cli_reaches_the_cluster(site: Site):
    laptop, nodes = site.laptop, ("docker", "node", "ls")
    assert "node3" in laptop.run(f"DOCKER_HOST={site.first.url(site.ci)}", *nodes).stdout
    url = site.first.url(site.admin)
    step = "swarmctl context --create swarmd && docker context use swarmd"
    assert step in DocPage("features/docker-clients.md").text
    laptop.run("ssh", url, step)
    assert "counter" in laptop.run(f"DOCKER_HOST={url}", "docker", "service", "ls").stdout


@pytest.mark.skipif(not shutil.which("docker"), reason="the Docker CLI is not installed")
def test_context_prints_a_remote_docker_host(site: Site):
    script = 'eval "$(swarmctl context)"; echo $DOCKER_HOST; docker node ls'
    for user in (site.ci, site.admin):
        url = site.second.url(user)
        output = site.laptop.run(f"SWARM_HOST={url}", "sh", "-ec", script).stdout
        assert output.startswith(url)
        assert "node3" in output


def test_forced_command_serves_only_its_node(site: Site):
    url = site.first.url(site.ci)
    assert "only runs `swarmctl dial-stdio`" in site.laptop.run("ssh", url, "id", status=1).stderr
    assert "this SSH key cannot use" in site.error(f"{url}{site.second.node.socket}")
    site.laptop.run("swarmctl", "-H", f"{url}{site.first.node.socket}", "whoami")


def test_connection_errors_name_the_cause(site: Site):
    laptop, url = site.laptop, site.first.url(site.admin)
    assert "authentication failed" in site.error(site.first.url(laptop.user))
    assert "cannot resolve the host name" in site.error("ssh://manager.invalid")
    assert "check `swarmd status`" in site.error(f"{url}{site.admin.pw_dir}/missing.sock")
    venv = Path(shutil.which("swarmctl", path=laptop.environment["PATH"]) or "").parent
    assert "install OpenSSH" in site.error(url, f"PATH={venv}")
    site.first.authorize(laptop.user)
    assert re.search(
        "permission denied.*role grant|no role", site.error(site.first.url(laptop.user))
    )


def test_host_key_errors_name_the_fix(site: Site):
    config = site.laptop.home / ".ssh/config"
    config.write_text(
        "Host unknown\nHostKeyAlias unknown\nHost changed\nHostKeyAlias 10.0.0.2\n"
        "Host *\nHostName 10.0.0.1\n"
    )
    try:
        assert "the host key is not trusted" in site.error("ssh://unknown")
        assert "the host key has changed" in site.error("ssh://changed")
    finally:
        config.unlink()


@pytest.mark.parametrize(
    ("bashrc", "message"),
    [
        ("printf 'Welcome\\nno newline'", ""),
        ("PATH=/nonexistent", "swarmctl is not on the PATH"),
        ("echo Account disabled; exit 3", "Account disabled"),
        ("echo Banner >&2; echo Please login as admin; exit 142", "Please login as admin"),
    ],
)
def test_remote_shell_setup(site: Site, bashrc: str, message: str):
    path = Path(site.admin.pw_dir, ".bashrc")
    path.write_text(bashrc)
    try:
        if message:
            assert message in site.error(site.first.url(site.admin))
        else:
            assert "node1" in site.ctl("node", "ls")
    finally:
        path.unlink()


def test_commands_that_start_together_all_succeed(site: Site):
    """By default, sshd drops logins beyond 10 at once, and refuses an 11th session on each."""
    with Laptop(site.net.host()) as laptop, contextlib.ExitStack() as stack:
        for name in ("id_ed25519", "known_hosts"):
            text = (site.laptop.home / ".ssh" / name).read_text()
            laptop.run("tee", f".ssh/{name}", stdin=text)
        laptop.run("rm", ".ssh/id_ed25519.pub")
        command = ("swarmctl", "-H", site.first.url(site.ci), "whoami")
        for _ in ("without a shared connection", "with one"):
            processes = [stack.enter_context(laptop.spawn(*command)) for _ in range(16)]
            results = {(process.communicate()[1], process.returncode) for process in processes}
            assert {("", 0)} == results
