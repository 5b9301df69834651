"""The daily verb, `service` and `stack` exit with the same status in the same situation."""

import pytest

from tests.support.nodes.cluster import wait

pytestmark = pytest.mark.timeout(240)
DEPLOY = {"daily": "deploy", "stack": "stack deploy -c compose.yml shop"}


def by_name(verb):
    return {
        "daily": f"{verb} shop",
        "daily-service": f"{verb} shop_web",
        "service": f"service {verb} shop_web",
        "stack": f"stack {verb} shop",
    }


COMMANDS = {
    "update": DEPLOY | {"service": "service update --env-add RELEASE=2 shop_web"},
    "scale": DEPLOY
    | {"service": "service scale shop_web=3", "flag": "service update --replicas 3 shop_web"},
    "rollback": by_name("rollback"),
    "restart": by_name("restart") | {"flag": "service update --force shop_web"},
    "run": {"daily": "restart migrate", "service": "service run shop_migrate"},
    "remove": {
        "daily": "rm --timeout 10 shop",
        "daily-service": "rm --timeout 10 shop_web",
        "stack": "stack rm --timeout 10 shop",
    },
}
FILES = {"update": {"release": 2}, "scale": {"replicas": 3}}


def all_is_well(shop):
    pass


def release_crashes(shop):
    shop.file("broken-web-2").touch()


def release_has_failed_before(shop):
    release_crashes(shop)
    shop.run(COMMANDS["update"]["service"], 1)


def migration_has_failed(shop):
    shop.file("broken-migrate").touch()
    shop.run("service run shop_migrate", 1)


def database_is_down(shop):
    shop.break_down("db")


def other_service_is_down(shop):
    shop.break_down("worker")


def other_replica_is_down(shop):
    shop.break_down("web", "2")


def new_replica_crashes(shop):
    shop.file("broken-web.3").touch()


def restart_crashes(shop):
    shop.file("broken-web").touch()


def second_release_runs(shop):
    shop.write(release=2)
    shop.run("deploy")


def canary_refused_a_deployment(shop):
    second_release_runs(shop)
    shop.run("service update --canary 1 --env-add RELEASE=3 shop_web")
    shop.write(release=4)
    shop.run("deploy", 1)


def release_was_rolled_back(shop):
    release_crashes(shop)
    shop.write(release=2)
    shop.run("deploy", 1)


def deployment_only_fails(shop):
    release_crashes(shop)
    shop.write(release=2, failure_action="continue", delay="1h")
    shop.run("stack deploy -c compose.yml shop", 1)


def deployment_is_running(shop):
    shop.file("unready-web").touch()
    shop.write(release=2)
    shop.run("stack deploy --detach -c compose.yml shop")


def first_release_crashes(shop):
    second_release_runs(shop)
    shop.file("broken-web-1").touch()


def outage_paused_the_rollback(shop):
    first_release_crashes(shop)
    shop.run("service rollback --detach shop_web")
    inspect = ("service", "inspect", "shop_web")
    wait(lambda: "rollback paused" in shop.node.ctl(*inspect).stdout, "the pause", 60)
    shop.file("broken-web-1").unlink()


def program_does_not_stop(shop):
    shop.file("slow-web").touch()


SITUATIONS = [  # with the exit status, and the releases of `web` when the command ends
    ("update", all_is_well, 0, [2, 2]),
    ("update", release_crashes, 1, None),
    ("update", release_has_failed_before, 1, None),
    ("update", migration_has_failed, 1, [1, 1]),
    ("update", database_is_down, 1, [1, 1]),
    ("update", other_service_is_down, 0, [2, 2]),
    ("scale", all_is_well, 0, [1, 1, 1]),
    ("scale", other_replica_is_down, 0, [1, 1]),
    ("scale", new_replica_crashes, 1, [1, 1]),
    ("rollback", second_release_runs, 0, [1, 1]),
    ("rollback", canary_refused_a_deployment, 0, [2, 2]),
    ("rollback", release_was_rolled_back, 1, [1, 1]),
    ("rollback", deployment_only_fails, 0, [1, 1]),
    ("rollback", deployment_is_running, 1, None),
    ("rollback", first_release_crashes, 1, [2, 2]),
    ("rollback", outage_paused_the_rollback, 0, [1, 1]),
    ("restart", migration_has_failed, 0, [1, 1]),
    ("restart", restart_crashes, 1, None),
    ("run", all_is_well, 0, [1, 1]),
    ("run", migration_has_failed, 1, [1, 1]),
    ("remove", all_is_well, 0, []),
    ("remove", program_does_not_stop, 1, [1, 1]),
]


@pytest.mark.parametrize(
    ("row", "form"),
    [
        pytest.param(row, form, id=f"{row[0]}-{row[1].__name__}-{form}")
        for row in SITUATIONS
        for form in COMMANDS[row[0]]
    ],
)
def test_exit_status(shop, row, form):
    intent, arrange, status, releases = row
    arrange(shop)
    shop.write(**FILES.get(intent, {}))
    output = shop.run(COMMANDS[intent][form], status)
    assert "Traceback" not in output
    assert releases in (None, shop.releases()), output
