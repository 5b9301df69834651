"""Take each example through a killed client, a suspended manager and a full disk."""

import contextlib
import json

import pytest

from tests.packages import shop
from tests.packages.examples.steps import (
    CONTAINERS,
    HTTPS,
    ONE_SERVER,
    SITE,
    START,
    WEB_APP,
    deploy_containers,
    deploy_web_app,
    fetch,
    no_failed_requests,
)


def use_small_disk(server, size):
    """Put swarmd's state, the applications' data and Docker's files on one file system."""
    server.check(f"""
        systemctl stop swarmd
        mkdir -p /srv/disk
        mount -t tmpfs -o size={size} tmpfs /srv/disk
        for name in swarmd swarmd-apps docker; do
          mkdir -p /var/lib/$name
          cp -a /var/lib/$name /srv/disk
          mount --bind /srv/disk/$name /var/lib/$name
        done
        {START}
    """)


@contextlib.contextmanager
def full_disk(server):
    server.check("! cat /dev/zero >/srv/disk/ballast")
    yield
    server.check("rm /srv/disk/ballast")
    server.wait("swarmd status", 60)


@contextlib.contextmanager
def suspended_manager(server):
    status = json.loads(server.check("swarmd status --json"))
    pids = {process["name"]: process["pid"] for process in status["processes"]}
    suspended = f"{pids['swarmd']} {pids['manager']}"  # the parent would replace the manager
    server.check(f"kill -STOP {suspended}")
    yield
    server.check(f"kill -CONT {suspended}")
    server.wait("swarmctl service ls | grep '_web .*2/2'", 60)


def deploy_and_kill_client(server, stack, deploy):
    """Kill the client of the stack's second deployment, and wait until that has succeeded."""
    server.check(f"""
        cd ~/{stack}
        {deploy} &>/run/deploy.log &
        until swarmctl deployment ls {stack} | grep running; do kill -0 $!; done
        kill -KILL $!
    """)
    server.wait(f"[ $(swarmctl deployment ls {stack} | grep -c succeeded) = 2 ]", 120)


def crash(server, programs):
    """Kill the matching processes, and wait for two new web servers with one worker each."""
    old = server.check(f"pgrep '{programs}'").split()
    server.run(f"kill -KILL {' '.join(old)}")  # children may exit before their own signal
    server.wait(f"[ $(pgrep gunicorn | grep -cvxE '{'|'.join(old)}') = 4 ]", 60)


def assert_refused_for_disk(server, deploy):
    status, output = server.run(deploy)
    assert (status, "disk" in output) == (1, True), output


class TestShop:
    def ship_an_order(self, cloud):
        order = fetch(cloud, f"{SITE}/orders -X POST")["order"]
        cloud.client.wait(f"""{SITE} | grep '"shipped":{order},'""", 120)

    def test_start(self, cloud, server):
        use_small_disk(server, "400m")
        server.check("".join(ONE_SERVER["Start the shop"]))
        self.ship_an_order(cloud)

    def test_deployment_continues_without_its_client(self, cloud, server):
        edit, deploy, _ = ONE_SERVER["Deploy a change"][0].splitlines()
        server.check(f"cd ~/shop; {edit}")
        with no_failed_requests(cloud):
            deploy_and_kill_client(server, "shop", deploy)
        assert fetch(cloud)["version"] == 2

    def test_programs_restart_without_a_manager(self, cloud, server):
        with suspended_manager(server):
            crash(server, "gunicorn|rq")
            cloud.client.wait(SITE, 60)
            self.ship_an_order(cloud)

    def test_full_disk(self, cloud, server):
        _, deploy, _ = ONE_SERVER["Deploy a change"][0].splitlines()
        deploy = f"cd ~/shop; sed -i 's/^VERSION = 2/VERSION = 3/' app/shop.py; {deploy}"
        with full_disk(server):
            crash(server, "gunicorn|rq")
            cloud.client.wait(SITE, 60)
            assert_refused_for_disk(server, deploy)
            assert fetch(cloud) == {"greeting": "Welcome", "shipped": 2, "version": 2}
        server.check(deploy)
        assert fetch(cloud)["version"] == 3
        self.ship_an_order(cloud)


class TestWebApp:
    @pytest.fixture
    def deploy(self):
        return WEB_APP["Deploy"][0].splitlines()[-1]

    def test_start(self, cloud, server):
        use_small_disk(server, "600m")
        deploy_web_app(cloud, server)

    def test_deployment_continues_without_its_client(self, cloud, server, deploy):
        shop.write_release(server.tree / "root/shop", 2)
        with no_failed_requests(cloud, HTTPS):
            deploy_and_kill_client(server, "shop", deploy)
        assert fetch(cloud, HTTPS) == {"orders": ["book"], "schema": "2", "version": 2}

    def test_programs_restart_without_a_manager(self, cloud, server):
        with suspended_manager(server):
            crash(server, "gunicorn|postgres|nginx")
            cloud.client.wait(f"{HTTPS}/orders -d item=pen", 60)
            assert fetch(cloud, HTTPS)["orders"] == ["book", "pen"]

    def test_full_disk(self, cloud, server, deploy):
        shop.write_release(server.tree / "root/shop", 3)
        deploy = f"touch {shop.GATE}; cd ~/shop; {deploy}"
        with full_disk(server):
            crash(server, "gunicorn")
            cloud.client.wait(HTTPS, 60)
            assert_refused_for_disk(server, deploy)
            server.check("swarmctl service signal KILL shop_db")
        cloud.client.wait(f"{HTTPS}/orders -d item=ink", 120)
        server.check(deploy)
        expected = {"orders": ["book", "pen", "ink"], "schema": "3", "version": 3}
        assert fetch(cloud, HTTPS) == expected


class TestContainers:
    def visit_after_recovery(self, cloud):
        cloud.client.wait(f"{SITE} -o /run/response", 120)
        return fetch(cloud, "cat /run/response")["visits"]

    def test_start(self, cloud, server):
        use_small_disk(server, "2g")
        deploy_containers(cloud, server)

    def test_deployment_continues_without_its_client(self, cloud, server):
        edit, build, deploy, _ = CONTAINERS["Deploy a change"][0].splitlines()
        server.check(f"cd ~/visits; {edit}; {build}")
        with no_failed_requests(cloud):
            deploy_and_kill_client(server, "visits", deploy)
        assert fetch(cloud)["version"] == 2

    def test_containers_restart_without_a_manager(self, cloud, server):
        visits = fetch(cloud)["visits"]
        with suspended_manager(server):
            crash(server, "gunicorn|redis")
            assert self.visit_after_recovery(cloud) > visits

    def test_full_disk(self, cloud, server):
        """Docker Engine cannot create a container on a full disk, so restarts wait for space."""
        _, roll_back = CONTAINERS["Deploy a change"]
        visits = fetch(cloud)["visits"]
        with full_disk(server):
            assert cloud.client.check(f"{SITE}/up") == "OK"
            server.check("swarmctl service signal KILL visits_redis")
            server.wait("swarmctl service ps --no-trunc visits_redis | grep 'no space left'", 60)
        assert self.visit_after_recovery(cloud) > visits
        server.check(roll_back)
        assert fetch(cloud)["version"] == 1
