"""Install the offline bundle, and let the package take over from it."""

import shutil
import subprocess

import pytest

INSTALL = "/srv/swarmd-*/install"
UNPACK = "tar -xf /srv/dist/*.tar.gz -C /srv"
WANTED_UNIT = "/etc/systemd/system/multi-user.target.wants/swarmd.service"


@pytest.mark.skipif(not shutil.which("micromamba"), reason="micromamba is not installed")
def test_bundle_finds_a_newer_python_beside_the_default(boot):
    """Debian 11 has Python 3.9 and etcd 3.3, which are both too old."""
    with boot("bullseye") as system:
        status, output = system.run(f"{UNPACK}; {INSTALL}")
        assert status == 1
        assert "python3 is 3.9" in output
        assert "PYTHON=" in output
        assert system.check("ls /opt") == ""

        prefix = system.tree / "usr/local/python"
        create = ["micromamba", "create", "-qy", "--always-copy", "-c", "conda-forge"]
        subprocess.run([*create, "-p", prefix, "python=3.12"], check=True)
        system.check(f"ln -s ../python/bin/python3.12 /usr/local/bin/; {INSTALL}")
        assert "etcd-io/etcd/releases" in system.run("swarmd doctor --json")[1]
        assert system.run("command -v etcd") == (1, "")
        system.start_service()
        system.check("man swarmd-start; swarmd stop --tasks")

        system.check(f"apt-get install -y etcd-server; {INSTALL}")
        assert "is etcd 3.3" in system.run("swarmd doctor --json")[1]
        system.check(f"{INSTALL} --remove")
        assert system.check("find /etc /opt /usr/local -name '*swarm[dc]*'") == ""


class TestTakeover:
    @pytest.fixture(scope="class")
    @staticmethod
    def system(boot):
        with boot("bookworm") as system:
            system.check(f"""
                {UNPACK}; {INSTALL}
                mkdir -p $(dirname {WANTED_UNIT})
                ln -s /etc/systemd/system/swarmd.service {WANTED_UNIT}
                echo '# edited' | tee --append /etc/systemd/system/swarmd.service /etc/swarmd/*
            """)
            system.start_service()
            yield system

    def test_purge_after_a_failed_takeover_leaves_the_installation(self, system):
        listing = "ls -l /opt/swarmd/ /etc/swarmd /etc/systemd/system/{,*.wants/}swarmd*"
        pid, before = system.task_pid(), system.check(listing)
        assert system.run("PYTHON=/bin/false apt-get install -y /srv/dist/*.deb")[0] != 0
        system.check("apt-get purge -y swarmd")
        assert system.check(listing) == before
        assert system.task_pid() == pid

    def test_takeover_keeps_tasks_configuration_and_the_enabled_unit(self, system):
        pid = system.task_pid()
        system.check("apt-get install -y /srv/dist/*.deb; /usr/local/bin/swarmd restart")
        assert system.task_pid() == pid
        assert system.check(f"realpath {WANTED_UNIT}") == "/usr/lib/systemd/system/swarmd.service"
        kept = system.check("grep -l '^# edited' /etc/systemd/system/swarmd* /etc/swarmd/*")
        assert kept.split() == [
            "/etc/systemd/system/swarmd.service.dpkg-old",
            "/etc/swarmd/supervisord.conf",
            "/etc/swarmd/swarmd.toml",
        ]

    def test_purge_also_removes_what_the_installer_left(self, system):
        system.check("apt-get purge -y swarmd")
        assert system.check("find /etc /opt /usr -name '*swarm[dc]*'") == ""
