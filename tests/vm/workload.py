"""Install swarmd in the guest, and the services that run there while a test disturbs it."""

import json

from tests.support.versions.release_files import build
from tests.support.versions.releases import RELEASES

*_, (PREVIOUS_VERSION, PREVIOUS_COMMIT) = RELEASES.items()
APT = "PIP_COMPILE=false DEBIAN_FRONTEND=noninteractive apt-get -y"
WEB_REQUEST = "busybox wget -qO- http://127.0.0.1:8000/"


def install_package(guest, directory):
    """Build the Debian package for the guest's architecture in `directory`, and install it."""
    guest.copy_file(build(directory, guest.architecture.machine).package, "/srv/package")
    guest.check(f"{APT} update; {APT} install /srv/package/*.deb")


class Workload:
    """The two services, and every change that Redis or the manager has acknowledged."""

    def __init__(self, guest):
        self.guest = guest
        self.changes = set()

    def deploy_on_previous_release(self):
        self.guest.copy_source(PREVIOUS_COMMIT, "/srv/previous")
        self.guest.check("PIP_COMPILE=false /srv/previous/deploy/install")
        self.guest.check("systemctl enable --now swarmd")
        self.guest.check("""
            mkdir -p /srv/redis /srv/www
            echo hello >/srv/www/index.html
            swarmctl service create --name redis --dir /srv/redis --limit-memory 64M \
              --restart-condition on-failure host redis-server --appendonly yes --appendfsync always
            swarmctl service create --name web --label swarmd.depends-on=redis \
              --restart-condition on-failure host busybox httpd -f -p 8000 -h /srv/www
        """)

    def record_change(self, name):
        self.guest.check(f"redis-cli -e set {name} 1; echo 1 | swarmctl config create {name} -")
        self.changes.add(name)

    def pids(self):
        return {
            "redis": self.guest.check("pgrep -x redis-server"),
            "web": self.guest.check("pgrep -f 'busybox httpd'"),
        }

    def assert_intact(self):
        guest = self.guest
        guest.wait(f"systemctl is-active swarmd && redis-cli -e ping && {WEB_REQUEST}")
        guest.wait("[ $(swarmctl service ls | grep -c ' 1/1') = 2 ]")
        assert set(guest.check("redis-cli keys '*'").split()) == self.changes
        assert set(guest.check("swarmctl config ls --format '{{.Name}}'").split()) == self.changes
        assert all(pid.isdecimal() for pid in self.pids().values()), "a process runs twice"

    def restart_node(self, expected_version):
        pids = self.pids()
        self.guest.check("swarmd restart")
        # A unit that is "deactivating" kills its tasks when the stop timeout expires.
        assert self.guest.run("systemctl is-active swarmd") == (0, "active")
        status = json.loads(self.guest.check("swarmd status --json"))
        assert status["versions"]["swarmd"] == expected_version
        self.assert_intact()
        assert self.pids() == pids
