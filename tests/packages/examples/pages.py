"""Follow each example's README, and the guide for one server."""

import json
import re
import shlex
import shutil

import yaml

from tests.packages import shop
from tests.packages.examples import short_file
from tests.packages.examples.steps import (
    ADDRESS,
    CONTAINERS,
    GUIDE,
    HTTPS,
    ONE_SERVER,
    SITE,
    WEB_APP,
    add_server,
    deploy_containers,
    deploy_web_app,
    fetch,
    no_failed_requests,
)
from tests.packages.procedures import BACKUP
from tests.support.manual.doc_page import DocPage

BACKUP_FILES = ("cluster.backup", "data.tar")


def reboot(cloud, server):
    cloud.power_off(server)
    cloud.power_on(server)


class TestShop:
    """The README of the example for one server, and then the guide that is based on it."""

    def test_start(self, cloud, server):
        install, deploy = ONE_SERVER["Start the shop"]
        server.check(install + deploy)
        assert fetch(cloud) == {"greeting": "Welcome", "shipped": 0, "version": 1}
        users = server.check("ps -o user= -C gunicorn,rq,redis-server").split()
        assert set(users) == {"www-data", "redis"}
        assert cloud.client.run(f"busybox nc -w 2 {ADDRESS} 6379 -e true")[0] == 1

    def test_order_is_shipped_and_reported(self, cloud, server):
        order, inspect, _ = ONE_SERVER["Try it"]
        assert server.check(order) == '{"order":1}'
        cloud.client.wait(f"""{SITE} | grep '"shipped":1'""", 60)
        output = server.check(inspect)
        assert "shipped order 1" in output
        assert "orders: 1 shipped, 0 waiting" in output

    def test_crash(self, cloud, server):
        *_, kill = ONE_SERVER["Try it"]
        server.check(kill)
        server.wait("swarmctl service ps shop_web | grep Failed", 60)
        server.wait("swarmd explain web | grep crashed", 60)
        server.wait("swarmctl stack services shop | grep 'shop_web .*2/2'", 60)
        cloud.client.wait(SITE, 60)

    def test_update_loses_no_request_or_job(self, cloud, server):
        (deploy,) = ONE_SERVER["Deploy a change"]
        with no_failed_requests(cloud, f"{SITE}/orders -X POST -o /dev/null; sleep 0.8; {SITE}"):
            assert '"version":2' in server.check(f"cd ~/shop; {deploy}")
        last = fetch(cloud, f"{SITE}/orders -X POST")["order"]
        # RQ does not start a job that it has taken just before SIGTERM, whoever sends that.
        redis = "redis-cli --no-auth-warning -a $(cat ~/shop/redis-password)"
        counts = f"$({redis} scard shipped) + $({redis} llen rq:queue:default:intermediate)"
        server.wait(f"echo {counts}; [ $(({counts})) = {last} ]", 120)
        assert server.check(f"{redis} zcard rq:failed:default") == "0"

    def test_remove(self, server):
        (remove,) = ONE_SERVER["Remove the shop"]
        server.check(remove)
        assert server.run("pgrep 'gunicorn|rq|redis'") == (1, "")
        assert server.check("find /var/lib/swarmd-apps/data -type f; rm -r ~/shop") == ""

    def test_guide_start(self, cloud, server):
        copy, deploy = GUIDE["Start the programs"]
        assert '"version":1' in server.check(copy + deploy)
        assert fetch(cloud, f"{SITE}/orders -X POST") == {"order": 1}

    def test_guide_single_program(self, server):
        start, change_and_remove = GUIDE["Keep a program running"]
        change, remove = change_and_remove.splitlines()
        assert "clock: running" in server.check(start)
        assert "JST" in server.check(change)
        assert server.check(remove) == "Removed clock"

    def test_guide_has_the_tested_file(self):
        (text,) = GUIDE["Describe your application"]
        assert yaml.safe_load(text) == yaml.safe_load(short_file.COMPOSE)

    def test_guide_status_and_logs(self, server):
        (status, _), (logs,) = GUIDE["Check the status"], GUIDE["Read the logs"]
        assert re.search("shop_worker .*2/2", server.check(status))
        assert "POST /orders" in server.check(logs)

    def test_guide_restart_deploy_and_roll_back(self, cloud, server):
        (restart,), (deploy,) = GUIDE["Restart and stop"], GUIDE["Deploy a change"]
        (roll_back,) = GUIDE["Roll back"]
        with no_failed_requests(cloud):
            server.check(f"cd ~/shop; {restart}{deploy}")
            assert fetch(cloud)["version"] == 2
            server.check(roll_back)
            assert fetch(cloud)["version"] == 1

    def test_guide_job(self, server):
        (run,) = GUIDE["Run a job"]
        assert "orders: 1 shipped" in server.check(run)

    def test_guide_password_change(self, cloud, server):
        (change,) = GUIDE["Change a password"]
        server.check(f"cd ~/shop; {change}")
        assert server.check("REDISCLI_AUTH=$(cat ~/shop/redis-password) redis-cli ping") == "PONG"
        assert fetch(cloud)["shipped"] == 1

    def test_guide_reboot(self, cloud, server):
        (doctor,) = GUIDE["Reboot the server"]
        reboot(cloud, server)
        cloud.client.wait(f"{SITE}/orders -X POST", 120)
        cloud.client.wait(f"""{SITE} | grep '"shipped":2'""", 120)
        findings = json.loads(server.run(f"{doctor.strip()} --json")[1])
        shared_with_test_host = {"cgroups", "clock", "disk"}
        assert [f for f in findings if f["fix"] and f["check"] not in shared_with_test_host] == []

    def test_guide_upgrade(self, cloud, server):
        (upgrade,) = DocPage("server/upgrade.md").blocks("Upgrade\n")
        release, processes = "readlink /opt/swarmd/current", "pgrep 'gunicorn|redis'"
        server.wait("[ $(pgrep -c gunicorn) = 4 ]")
        old, running = server.check(release), server.check(processes)
        with no_failed_requests(cloud):
            server.check(f"cd /srv/dist; {upgrade}")
        assert server.check(release) != old
        assert server.check(processes) == running

    def test_restore_on_a_server_with_another_name(self, cloud, installed, servers, server):
        (create, _), (restore,) = BACKUP.blocks("Create a"), BACKUP.blocks("Restore the state")
        copy, unpack = BACKUP.blocks("Copy the data directories")
        confirm, _ = DocPage("server/data.md").blocks("Data directories")[-1].splitlines()
        server.check("cd /; swarmd start clock -- sleep 1d")
        # The state is newer than the copy of the data, so that copy has to be confirmed.
        (key,) = re.findall(r"SWMBKP-1-\S+", server.check(f"cd /root; {copy}{create}"))
        files = {name: (server.tree / "root" / name).read_bytes() for name in BACKUP_FILES}
        cloud.destroy(server)

        server = servers[0] = cloud.add_server("replacement", ADDRESS, installed)
        for name, content in files.items():
            (server.tree / "root" / name).write_bytes(content)
        server.check(GUIDE["Start the programs"][0])
        server.check(f"cd /root; {unpack}echo {key} | {restore}")
        server.wait("swarmd status --check clock", 60)
        server.check(confirm.replace("shop_db", "shop_redis"))
        cloud.client.wait(f"""{SITE} | grep '"shipped":2'""", 120)
        assert server.check("systemctl is-enabled swarmd") == "enabled"

    def test_every_section_was_run(self, server):
        assert ONE_SERVER.unread | GUIDE.unread == set()


class TestWebApp:
    def run_workflow(self, cloud, server):
        """Run the workflow's commands on the client, in a new account with a copy of ~/shop."""
        secrets = {
            name: server.check(WEB_APP.table_command(name)) for name in ("HOST_KEY", "DEPLOY_KEY")
        } | {"SERVER": ADDRESS}
        cloud.client.check("userdel -rf runner || true; useradd --create-home runner")
        checkout = cloud.client.tree / "home/runner/shop"
        shutil.copytree(server.tree / "root/shop", checkout)
        workflow = yaml.safe_load((checkout / ".github/workflows/deploy.yml").read_text())
        script = ["cd ~/shop", "export PIP_NO_INDEX=1 PIP_FIND_LINKS=/srv/wheels"]
        for step in workflow["jobs"]["deploy"]["steps"]:
            for name, value in step.get("env", {}).items():
                secret = secrets[re.fullmatch(r"\$\{\{ secrets\.(\w+) }}", value)[1]]
                script.append(f"export {name}={shlex.quote(secret)}")
            script.append(step.get("run", ""))
        commands = shlex.quote("\n".join(script))
        return cloud.client.run(f"runuser -u runner -- bash -ec {commands}")

    def test_deploy_by_hand(self, cloud, server):
        deploy_web_app(cloud, server)
        assert fetch(cloud, HTTPS)["orders"] == ["book"]
        assert set(server.check("ps -o user= -C gunicorn,postgres").split()) == {"shop"}
        assert cloud.client.run(f"busybox nc -w 2 {ADDRESS} 5432 -e true")[0] == 1

    def test_ci_deploys_a_migration(self, cloud, server):
        (create_account,) = WEB_APP["Deploy from CI"]
        server.check(f"cd ~/shop; {create_account}")
        cloud.client.check("apt-get install -y openssh-client python3-venv")
        # The package's libraries stand in for PyPI.
        wheels = (server.tree / "usr/lib/swarmd/wheels", cloud.client.tree / "srv/wheels")
        shutil.copytree(*wheels, ignore=shutil.ignore_patterns("swarmd-*"))
        shop.write_release(server.tree / "root/shop", 2)
        database = server.check("pgrep -o postgres")

        with no_failed_requests(cloud, HTTPS):
            status, output = self.run_workflow(cloud, server)

        assert status == 0, output
        assert fetch(cloud, HTTPS) == {"orders": ["book"], "schema": "2", "version": 2}
        assert server.check("pgrep -o postgres") == database
        assert re.search(r"\bci\b", server.check("swarmctl stack history shop"))

    def test_ci_rolls_back_a_broken_release(self, cloud, server):
        shop.write_release(server.tree / "root/shop", 2, is_broken=True)
        with no_failed_requests(cloud, HTTPS):
            status, output = self.run_workflow(cloud, server)
        assert (status, "NameError" in output) == (1, True), output
        assert "rolled back" in server.check("swarmctl deployment ls shop")

    def test_crash_and_reboot(self, cloud, server):
        database = server.check("pgrep -o postgres")
        server.check("swarmctl service signal KILL shop_db")
        server.wait(f"pgrep -o postgres | grep -vx {database}", 60)
        cloud.client.wait(f"{HTTPS}/orders -d item=pen", 60)
        reboot(cloud, server)
        cloud.client.wait(f"""{HTTPS} | grep -F '["book","pen"]'""", 120)

    def test_backup(self, cloud, server):
        (back_up,) = WEB_APP["Back up"]
        cloud.start_backup_server()
        server.check(back_up)
        cloud.client.check(f"{HTTPS}/orders -d item=ink")
        server.check("swarmctl service run shop_backup")
        snapshots = json.loads(server.check(". ~/restic.env; restic snapshots --json"))
        assert [snapshot["hostname"] for snapshot in snapshots] == ["shop", "shop"]

    def test_second_stack_has_its_own_backups(self, server):
        """Its empty database is also the newest backup when shop is restored below."""
        server.check("""
            cp -r /usr/share/doc/swarmd/docs/examples/web-app ~/store
            sed -i s/shop.localhost/store.localhost/ ~/store/compose.yml
            swarmctl stack deploy -c ~/store/compose.yml store
        """)
        restore = "swarmctl exec --one-off store_backup bash restore.sh"
        status, output = server.run(restore)
        assert (status, 'no backup "latest" for stack store' in output) == (1, True), output
        server.check("swarmctl service run store_backup")
        assert re.search(r"\d\d:\d\d +store +db", server.check(restore))
        first = json.loads(server.check(". ~/restic.env; restic snapshots --json"))[0]["short_id"]
        assert re.search(f"{first} .* shop +db", server.check(f"{restore} {first}"))

    def test_failed_restore_changes_nothing(self, cloud, server):
        status, output = server.run("swarmctl exec --one-off shop_backup bash restore.sh 0badc0de")
        assert (status, "0badc0de" in output) == (1, True), output
        assert fetch(cloud, HTTPS)["orders"] == ["book", "pen", "ink"]

    def test_restore_on_a_new_server(self, cloud, installed, servers, server):
        (restore,) = WEB_APP["Restore"]
        cloud.destroy(server)
        servers[0] = server = add_server(cloud, installed, "replacement")
        deploy_web_app(cloud, server)
        # The code is a release ahead of the backup.
        for release in (2, 3):
            shop.write_release(server.tree / "root/shop", release)
        server.check(f"touch {shop.GATE}; cd ~/shop; swarmctl stack deploy -c compose.yml shop")

        assert re.search(r"\d\d:\d\d +shop +db", server.check(restore))

        expected = {"orders": ["book", "pen", "ink"], "schema": "3", "version": 3}
        assert fetch(cloud, HTTPS) == expected
        # The sequence was restored too. PostgreSQL may have skipped numbers after its crash.
        assert fetch(cloud, f"{HTTPS}/orders -d item=map")["order"] > 3

    def test_every_section_was_run(self, server):
        assert WEB_APP.unread == set()


class TestContainers:
    def test_start(self, cloud, server):
        deploy_containers(cloud, server)
        assert fetch(cloud) == {"version": 1, "visits": 1}
        assert "root" not in server.check("ps -o user= -C gunicorn,redis-server")
        assert "redis:8@sha256:" in server.check("swarmctl service inspect visits_redis")

    def test_crash(self, cloud, server):
        visit, kill = CONTAINERS["Try it"]
        assert '"visits":2' in server.check(visit)
        server.check(kill)
        server.wait("swarmctl service ps visits_redis | grep Failed", 60)
        cloud.client.wait(f"{SITE} -o /run/response", 120)
        assert fetch(cloud, "cat /run/response")["visits"] > 2

    def test_update_and_rollback_fail_no_request(self, cloud, server):
        deploy, roll_back = CONTAINERS["Deploy a change"]
        with no_failed_requests(cloud):
            assert '"version":2' in server.check(f"cd ~/visits; {deploy}")
            server.check(roll_back)
        assert fetch(cloud)["version"] == 1

    def test_reboot(self, cloud, server):
        visits = fetch(cloud)["visits"]
        reboot(cloud, server)
        cloud.client.wait(f"{SITE} -o /run/response", 120)
        assert fetch(cloud, "cat /run/response")["visits"] > visits

    def test_remove(self, server):
        remove, delete_data = CONTAINERS["Remove the stack"]
        server.check(remove)
        server.wait('[ -z "$(docker ps -aq)" ]', 60)
        server.check(delete_data)
        assert server.check("docker volume ls -q") == ""

    def test_every_section_was_run(self, server):
        assert CONTAINERS.unread == set()
