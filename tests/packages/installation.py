"""Follow each method of the installation guide on a new Debian 13 server."""

import re
import shlex
import subprocess

import pytest

from tests.support.manual.doc_page import DocPage
from tests.support.paths import ROOT

pytestmark = pytest.mark.timeout(1800)
GUIDE = DocPage("server/install.md")
INSTALL_PACKAGE, START = GUIDE.blocks("Install on a server")
INSTALL_BUNDLE, INSTALL_CLONE = GUIDE.blocks("Install without the package")
REMOVE_PACKAGE, REMOVE = GUIDE.blocks("Uninstall")
CLONE = "home/anna/clone"


@pytest.fixture(scope="module")
def layered():
    return True


@pytest.fixture(scope="module", autouse=True)
def package_index(cloud):
    cloud.publish_wheels(ROOT / "deploy/locked.txt", "3.13")


@pytest.fixture
def server(cloud):
    """A server with the installation files in /root, and a clone that belongs to a regular user."""
    server = cloud.add_server("node1", "10.0.0.1")
    server.check(f"useradd --create-home anna; mkdir {CLONE}; cp /srv/dist/* /root")
    copy = f"git ls-files -z | xargs -0 cp -a --parents -t {server.tree / CLONE}"
    subprocess.run(["sh", "-ec", copy], cwd=ROOT, check=True)
    server.check(f"chown -R anna: {CLONE}")
    yield server
    cloud.destroy(server)


def run_as_user(server, script):
    script = f"cd /{CLONE}; {script}"
    return server.check(f"runuser -u anna -- bash -ec {shlex.quote(script)}")


def check_start_and_removal(cloud, server, remove):
    server.check(START)
    server.start_service()
    cloud.power_off(server)
    cloud.power_on(server)
    assert server.task_pid().isdecimal()
    server.check(remove)
    assert server.run("command -v swarmd || pgrep -fx 'sleep 1d'") == (1, "")
    server.check("ls /var/lib/swarmd/certificates; grep -r precious /var/lib/swarmd-apps")


def test_port_is_opened_and_closed_without_a_restart_of_the_programs(cloud, server):
    (close,) = GUIDE.blocks("Port 4242")
    connect = "timeout 20 bash -c ': </dev/tcp/10.0.0.1/4242'"
    server.check(f"cd /root; {INSTALL_PACKAGE}{START}")
    server.start_service()
    pid = server.task_pid()
    assert "Connection refused" in cloud.client.run(connect)[1]
    server.check("swarmctl cluster join-token worker")
    cloud.client.check(connect)
    server.check(close)
    assert "Connection refused" in cloud.client.run(connect)[1]
    assert server.task_pid() == pid


def test_package(cloud, server):
    server.check(f"cd /root; {INSTALL_PACKAGE}")
    check_start_and_removal(cloud, server, REMOVE_PACKAGE)


def test_bundle(cloud, server):
    server.check(f"cd /root; {INSTALL_BUNDLE}")
    units = "/etc/systemd/system/swarmd"
    server.check(f"echo '# mine' >>{units}.service; rm {units}-resume.service")
    assert f"{units}-resume.service is missing" in server.run("swarmd doctor")[1]
    server.check(f"cd /root/swarmd-*/; deploy/install; grep mine {units}.service")
    assert "is missing, so" not in server.run("swarmd doctor")[1]
    check_start_and_removal(cloud, server, f"cd /root/swarmd-*/; {REMOVE}")


def test_clone(cloud, server):
    (enable_completion,) = GUIDE.blocks("Enable shell completion")
    server.check(f"cd {CLONE}; {INSTALL_CLONE}")
    assert "_swarmctl_completion" in server.check(f"{enable_completion} complete -p swarmctl")
    check_start_and_removal(cloud, server, f"cd {CLONE}; {REMOVE}")


def test_quickstart(server):
    start, remove = GUIDE.blocks("Try swarmd")
    assert "Run as root: apt-get install python3" in run_as_user(server, f"! {start}")
    server.check("echo 'anna ALL=NOPASSWD: ALL' >/etc/sudoers.d/anna")
    assert not re.search("swarmctl|task|slot|node(?!1)", run_as_user(server, start))
    assert "Running" in run_as_user(server, ". ~/.local/state/*/env; swarmctl node ps")
    run_as_user(server, remove)
    assert server.run("pgrep -u anna; ls /home/anna/.local/state")[1] == ""


def test_packages_for_the_tests_add_no_service(cloud, server):
    packages = ("docker.io", "logrotate", "openssh-server", "postgresql", "redis-server")
    script = f"set -eu; . deploy/testing.sh; need_packages false {' false '.join(packages)}"
    install = f"cd {CLONE}; script -qec {shlex.quote(f'bash -c {shlex.quote(script)}')} /dev/null"
    services = """
        systemctl list-unit-files --no-legend --state=enabled
        pgrep -l 'cron|containerd|dockerd|postgres|redis|sshd' | cut -d' ' -f2
        find /etc/rc?.d -name 'S*' | sort
    """
    server.check("apt update; apt install cron")
    before, cron = server.check(services), server.check("pgrep -x cron")
    status, output = server.run(f"{install} <<<''")
    assert (1, True) == (status, " ".join(packages) in output), output
    assert server.run("command -v logrotate")[0] != 0
    server.check(f"{install} <<<y; command -v dockerd logrotate sshd pg_ctlcluster redis-server")
    assert (before, cron) == (server.check(services), server.check("pgrep -x cron"))
    cloud.power_off(server)
    cloud.power_on(server)
    assert before == server.check(services)


def test_tests_with_sudo_leave_no_file_of_root(server):
    script = (
        ". deploy/testing.sh; return_files_at_exit; finish_with sh -c 'mkdir -p .venv/a; exit 3'"
    )
    sudo = f"cd {CLONE}; SUDO_UID=$(id -u anna) bash -euc {shlex.quote(script)}"
    assert (3, "") == server.run(sudo)
    run_as_user(server, "rm -r .venv")


def test_without_root(cloud, server, tmp_path):
    (tmp_path / "pipx.txt").write_text("pip\n")  # pipx installs its own copy
    cloud.publish_wheels(tmp_path / "pipx.txt", "3.13")
    start, _, _, at_boot = GUIDE.blocks("Run without root")
    page = "curl -fsS http://127.0.0.1:{}/ | grep 'Directory listing'"
    server.check("apt update; apt install pipx cron curl; useradd --create-home ben")
    run_as_user(server, f"PATH=~/.local/bin:$PATH; {start}{at_boot}")
    server.wait(page.format(8000), 30)
    server.check("cp /root/swarmd-*.whl /home/ben")
    second = (
        "pipx install ./swarmd-*.whl; .local/bin/swarmd start web -- python3 -m http.server 8001"
    )
    server.check(f"runuser -l ben -c {shlex.quote(second)}")
    server.wait(page.format(8001), 30)
    listeners = server.check("""awk '$4 == "0A" && $8 >= 1000 {print $2}' /proc/net/tcp*""")
    public = [address for address in listeners.split() if "0100007F:" not in address]
    assert sorted(int(address[-4:], 16) for address in public) == [8000, 8001]
    cloud.power_off(server)
    cloud.power_on(server)
    server.wait(page.format(8000), 120)
