"""Install, upgrade, downgrade and remove the Debian package. The tests of a system run in order."""

import json
import shutil
import subprocess
import sys

import pytest

from swarmd import __version__
from tests.support.paths import ROOT

NEXT_VERSION = "99.0.0"
INSTALL = "apt-get install -y --allow-downgrades /srv/dist/*.deb"
UPGRADE = "apt-get install -y /srv/next.deb"
STATE = "cat /var/lib/swarmd/certificates/swarm-root-ca.crt; find /var/lib/swarmd-apps -name file"


@pytest.fixture(scope="module")
def next_package(files, tmp_path_factory):
    """The package with a higher version and another supervisord.conf."""
    source = tmp_path_factory.mktemp("next")
    for name in ("swarmd", "workers"):
        shutil.copytree(ROOT / name, source / name, ignore=shutil.ignore_patterns("__pycache__"))
    for name in ("pyproject.toml", "README.md", "supervisord.conf"):
        shutil.copy(ROOT / name, source)
    script = f"""
        dpkg-deb --raw-extract {files.package} tree
        bundle=tree/usr/lib/swarmd
        sed -i 's/{__version__}/{NEXT_VERSION}/' swarmd/__init__.py tree/*/control $bundle/*.env
        echo '; next release' >>supervisord.conf
        rm $bundle/wheels/swarmd-*
        {sys.executable} -m hatchling build --target wheel --directory $bundle/wheels
        dpkg-deb -Znone --build tree next.deb
    """
    subprocess.run(["bash", "-ec", script], cwd=source, check=True)
    return source / "next.deb"


@pytest.fixture(scope="module", params=["bookworm", "trixie"])
def system(boot, next_package, request):
    with boot(request.param) as system:
        shutil.copy(next_package, system.tree / "srv")
        yield system


def restart_node(system):
    """Restart the node and return its version."""
    system.check("swarmd restart")
    return json.loads(system.check("swarmd status --json"))["versions"]["swarmd"]


def test_installation_needs_no_proc_and_starts_nothing(system):
    """Tools that build images often install packages in a chroot without /proc."""
    assert "swarmd start" in system.check(f"unshare --mount sh -c 'umount -l /proc && {INSTALL}'")
    assert system.run("swarmd status")[0] == 3
    assert system.check("find /etc/systemd -name 'swarmd*'") == ""


def test_man_pages_and_completion_are_found(system):
    assert "--replicas" in system.check("man swarmctl service-create")
    completion = """
        . /usr/share/bash-completion/bash_completion
        _completion_loader swarmctl || true
        COMP_WORDS=(swarmctl serv) COMP_CWORD=1
        _swarmctl_completion swarmctl
        echo "${COMPREPLY[@]}"
    """
    assert system.check(f"set +e; {completion}") == "service"


def test_node_runs_a_service(system):
    system.start_service()
    system.check("swarmd stop --tasks")
    assert system.run("pgrep -fx 'sleep 1d'") == (1, "")
    system.check("swarmd start")
    assert system.task_pid().isdecimal()


def test_upgrade_on_a_full_disk_changes_nothing(system):
    pid, releases = system.task_pid(), system.check("ls -l /opt/swarmd/*")
    system.check(
        "fallocate -l $(($(df -B1 --output=avail /opt | tail -1) - 40000000)) /opt/ballast"
    )
    status, output = system.run(UPGRADE)
    system.check("rm /opt/ballast")
    assert status != 0
    assert "No space left on device" in output
    assert system.check("ls -l /opt/swarmd/*") == releases
    assert system.task_pid() == pid


def test_upgrade_keeps_tasks_and_updates_unedited_configuration(system):
    pid = system.task_pid()
    assert "swarmd restart" in system.check("dpkg --configure --pending")
    assert restart_node(system) == NEXT_VERSION
    assert system.task_pid() == pid
    assert system.check("tail -n 1 /etc/swarmd/supervisord.conf") == "; next release"


def test_downgrade_keeps_tasks_and_edited_configuration(system):
    edited = "/etc/swarmd/{supervisord.conf,swarmd.toml} /etc/needrestart/conf.d/swarmd.conf"
    system.check(f"echo '# edited' | tee --append {edited}")
    system.check("""echo 'log-level = "debug"' >>/etc/swarmd/swarmd.toml""")
    pid, configuration = system.task_pid(), system.check(f"cat {edited}")
    system.check(INSTALL)
    assert restart_node(system) == __version__
    assert system.task_pid() == pid
    assert system.check(f"cat {edited}") == configuration


def test_crashed_task_restarts_after_the_upgrades(system):
    pid = system.task_pid()
    system.check(f"kill -KILL {pid}")
    system.wait(f"pgrep -fx 'sleep 1d' | grep -vx {pid}")


@pytest.mark.parametrize(("argument", "fix"), [("", "apt install"), ("--remove", "apt remove")])
def test_installer_leaves_the_package_alone(system, argument, fix):
    status, output = system.run(f"/usr/lib/swarmd/install {argument}")
    assert (status, fix in output) == (1, True)


def test_removal_keeps_the_state_for_the_next_installation(system):
    state = system.check(STATE)
    assert "swarmd-apps" in state
    system.check("apt-get remove -y swarmd")
    assert system.run("pgrep -f '^sleep|/opt/swarm[d]'") == (1, "")
    assert system.check("ls /opt") == ""
    system.check(f"{INSTALL}; grep edited /etc/swarmd/supervisord.conf; swarmd start")
    assert system.task_pid().isdecimal()
    assert system.check(STATE) == state


def test_purge_keeps_the_state_and_its_unlock_key(system):
    state = system.check(STATE)
    system.check("""echo 'unlock-key = "SWMKEY-1-example"' >>/etc/swarmd/swarmd.toml""")
    assert "unlock key" in system.check("apt-get purge -y swarmd")
    remaining = system.check("find /etc /opt /usr -name '*swarm[dc]*' -o -path '/etc/swarmd/*'")
    assert remaining.split() == ["/etc/swarmd", "/etc/swarmd/swarmd.toml"]
    assert system.check(STATE) == state
