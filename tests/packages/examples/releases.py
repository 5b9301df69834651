"""The short file's project goes through releases, renames, a power cut and a rollback.

The billing job is due every 20 seconds, and logs to a ledger outside the server's disks. Each later
migration first waits for a run to start, so a run meets the old schema and is active at the switch.
"""

import contextlib
import subprocess
from typing import NamedTuple

import pytest

from tests.packages.examples import short_file
from tests.packages.examples.short_file import LINES, as_alice
from tests.packages.examples.steps import ADDRESS, ENABLE, SITE, START, fetch, no_failed_requests
from tests.support.faults import power
from tests.support.nodes.cluster import wait

pytestmark = pytest.mark.timeout(900)

PERIOD_SECONDS = 20
COMPOSE = short_file.COMPOSE.replace("0 3 * * *", f'"*/{PERIOD_SECONDS} * * * * *"').replace(
    "health_http: /", f"health_http: /, health_host: {ADDRESS}"
)
FILES = short_file.FILES | {
    "compose.yml": COMPOSE,
    "gunicorn.conf.py": "threads = 4\n",
    "shop/version.py": "VERSION = 1\n",
    "shop/migrations/__init__.py": "",
    "shop/urls.py": """
        import time

        from django.contrib.auth.models import User
        from django.http import JsonResponse
        from django.urls import path

        from shop.celery import register
        from shop.version import VERSION

        def index(request):
            time.sleep(int(request.GET.get("seconds", 0)))
            if "name" in request.GET:
                register.delay(request.GET["name"])
            return JsonResponse({"version": VERSION, "users": User.objects.count()})

        urlpatterns = [path("", index)]
    """,
    "shop/management/commands/migrate.py": """
        import time
        from pathlib import Path

        from django.core.management.commands import migrate

        from shop.version import VERSION

        def count_runs():
            return Path("/srv/ledger/runs").read_text().count("start")

        class Command(migrate.Command):
            def handle(self, **options):
                known = count_runs()
                while VERSION > 1 and count_runs() == known:
                    time.sleep(0.1)
                super().handle(**options)
    """,
    "shop/management/commands/bill.py": """
        import time

        from django.core.management import BaseCommand
        from django.db import connection
        from django.db.migrations.loader import MigrationLoader

        from shop.version import VERSION

        def log(*words):
            with open("/srv/ledger/runs", "a") as file:
                print(*words, file=file)

        class Command(BaseCommand):
            def handle(self, **options):
                start, loader = time.time(), MigrationLoader(connection)
                missing = loader.disk_migrations.keys() - loader.applied_migrations.keys()
                log("start", start, VERSION, len(missing))
                time.sleep(8)
                log("end", start)
    """,
}
MIGRATION = """
from django.db import migrations

class Migration(migrations.Migration):
    dependencies = {}
    operations = [migrations.RunSQL("{}")]
"""
# A request of 4 s is nearly always open.
REQUESTS = f"""{{
    {SITE}/?seconds=4 -w '\\n' &
    for _ in $(seq 16); do {LINES} || true; sleep 0.2; done
    wait
}}"""
COMMIT = "git add .; git -c user.name=a -c user.email=a@example.com commit -m release"


class Run(NamedTuple):
    time: float
    version: int
    missing_migrations: int
    has_ended: bool


class Shop:
    def __init__(self, cloud, server, ledger):
        self.version = 1
        """The release that must be running."""
        self.interrupted = []
        self._cloud = cloud
        self._server = server
        self._ledger = ledger
        self._newest = 1
        self._working = {1}

    def power_on(self):
        (place := self._server.tree / "srv/ledger").mkdir(exist_ok=True)
        subprocess.run(["mount", "--bind", self._ledger, place], check=True)
        self._cloud.power_on(self._server)

    def commit(self, change):
        self._newest += 1
        version = f"echo 'VERSION = {self._newest}' >shop/version.py"
        self._server.check(as_alice(f"{change}\n{version}; {COMMIT}"))

    def deploy(self, options=""):
        self._server.check(as_alice(f"sudo swarmd deploy {options}"))
        self.version = self._newest
        self._working.add(self.version)

    def fail_to_deploy(self, *words):
        """Expect a failure that names the words and touches no program."""
        pids = "pgrep gunicorn; pgrep celery"
        before = self._server.check(pids)
        status, output = self._server.run(as_alice("sudo swarmd deploy"))
        assert (status, [word for word in words if word not in output]) == (1, []), output
        assert self._server.check(pids) == before

    def runs(self):
        lines = [line.split() for line in (self._ledger / "runs").read_text().splitlines()]
        return [
            Run(float(words[0]), int(words[1]), int(words[2]), ["end", words[0]] in lines)
            for event, *words in lines
            if event == "start"
        ]

    def await_run(self):
        known = len(self.runs())
        wait(lambda: len(self.runs()) > known, "a run of the billing job", 120)
        return self.runs()[known]

    def check(self):
        """Expect the current release in the site and in the next run, and a working queue."""
        users = fetch(self._cloud)["users"]
        fetch(self._cloud, f"{SITE}/?name=user{users}")
        wait(lambda: fetch(self._cloud)["users"] > users, "the worker's job", 60)
        assert fetch(self._cloud)["version"] == self.await_run().version == self.version
        runs = self.runs()
        due_times = [run.time // PERIOD_SECONDS for run in runs]
        assert len(due_times) == len(set(due_times)), runs
        assert [run for run in runs if run.missing_migrations] == []
        assert {run.version for run in runs} <= self._working
        assert [run for run in runs[:-1] if not run.has_ended] == self.interrupted
        self._server.wait("swarmd status --check", 60)


def add_migration(name, after, sql):
    text = MIGRATION.format([("shop", each) for each in after], sql)
    return f"cat >shop/migrations/{name}.py <<'END'\n{text}END"


@pytest.fixture(scope="module")
def servers(cloud, installed):
    if reason := power.unmet_requirement():
        pytest.skip(reason)
    return [cloud.add_server("shop", ADDRESS, installed, disk="xfs-lost")]


@pytest.fixture(scope="module")
def shop(cloud, servers, tmp_path_factory):
    (server,), ledger = servers, tmp_path_factory.mktemp("ledger")
    ledger.chmod(0o755)
    (ledger / "runs").touch()
    (ledger / "runs").chmod(0o666)
    shop = Shop(cloud, server, ledger)
    short_file.create_project(cloud, server, FILES)
    server.check(f"chmod 700 /var/lib/swarmd; {ENABLE}\n{START}")
    cloud.power_off(server)
    subprocess.run(["sync", "-f", server.tree, server.tree / "var/lib/swarmd"], check=True)
    shop.power_on()
    server.wait("swarmd status")
    return shop


@pytest.fixture
def requests(cloud):
    return no_failed_requests(cloud, REQUESTS)


def test_first_release(server, shop):
    shop.deploy()
    shop.check()


def test_good_release(server, shop, requests):
    with requests:
        shop.commit(add_migration("orders", [], "CREATE TABLE orders (id int)"))
        shop.deploy()
        shop.check()


def test_broken_build(server, shop, requests):
    with requests:
        shop.commit("echo missing-package >>requirements.txt")
        shop.fail_to_deploy("missing-package")
        shop.check()
    shop.commit("sed -i /missing-package/d requirements.txt")


def test_broken_migration(server, shop, requests):
    with requests:
        shop.commit(add_migration("totals", ["orders"], "ALTER TABLE typo ADD total int"))
        shop.fail_to_deploy('"typo" does not exist')
        shop.check()
    shop.commit("sed -i s/typo/orders/ shop/migrations/totals.py")


@pytest.mark.parametrize(
    ("old", "new"),
    [("web", "site"), ("migrate", "schema"), ("worker", "queue"), ("billing", "invoices")],
)
def test_rename(server, shop, requests, old, new):
    shop.commit(f"sed -i s/{old}:/{new}:/ compose.yml")
    with contextlib.nullcontext() if old == "web" else requests:
        if old != "migrate":  # It is neither running nor scheduled.
            shop.fail_to_deploy("--prune")
        shop.deploy("--prune")
        shop.check()
    assert names(server) & {old, new} == {new}


def test_power_cut(cloud, server, shop):
    shop.interrupted.append(shop.await_run())
    cloud.cut_power(server)
    shop.power_on()
    cloud.client.wait(SITE, 120)
    shop.check()


def test_rollback(server, shop, requests):
    with requests:
        shop.await_run()
        server.check("swarmd rollback shop")
        shop.version -= 1
        shop.check()
    assert names(server) == {"schema", "site", "queue", "billing"}


def names(server):
    return set(server.check("swarmctl service ls --format {{.Name}}").replace("shop_", "").split())
