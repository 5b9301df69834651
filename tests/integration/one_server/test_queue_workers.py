"""Deploy and restart converted queue workers on a real node."""

import pytest

from swarmd import api
from swarmd.api import tasks
from tests.support.nodes.cluster import RealNode

WORKERS = """
[program:worker]
command=sh %(here)s/worker.sh
numprocs=3
process_name=%(process_num)d
autorestart=true
startsecs={seconds}
"""
STACK = """
services:
  db: &program {image: host, command: sleep 1d, deploy: {update_config: {monitor: 0s}}}
  idle: *program
  migrate: {image: host, command: "true", deploy: {mode: replicated-job}}
  app:
    <<: *program
    depends_on: [db]
    deploy: {replicas: 3, update_config: {monitor: 0s, delay: 1h}}
"""


@pytest.fixture
def node():
    with RealNode() as node:
        node.run()
        yield node


def ctl(node, line):
    result = node.ctl(*line.split())
    assert result.returncode == 0, result.stderr
    return result.stdout


def deploy(node, text):
    (node.root / "shop.yml").write_text(text)
    ctl(node, f"stack deploy --timeout=60 -c {node.root}/shop.yml shop")


def deploy_workers(node, script, seconds):
    (node.root / "worker.sh").write_text(script)
    (node.root / "main.conf").write_text(WORKERS.format(seconds=seconds))
    deploy(node, ctl(node, f"stack from-supervisor {node.root}/main.conf"))


def list_tasks(node):
    return sorted(node.call("ListTasks", api.ListTasksRequest()).tasks, key=tasks.created)


def test_worker_that_recycles_is_deployed_and_updated(node):
    deploy_workers(node, "sleep 0.2", seconds=0)
    # In this period, each replica exits several times.
    ctl(node, "service update --timeout=60 --update-monitor=3s --env-add=VERSION=2 shop_worker")
    latest = {task.slot: task for task in list_tasks(node)}
    assert ["VERSION=2" in task.spec.container.env for task in latest.values()] == [True] * 3
    ctl(node, "service scale --timeout=60 shop_worker=4")


@pytest.mark.parametrize(
    "command",
    ["service restart shop_worker", "service restart shop_worker.2", "stack restart shop"],
)
def test_failure_within_startsecs_fails_the_restart(node, command):
    deploy_workers(node, "exec sleep 1d", seconds=3)
    (node.root / "worker.sh").write_text("sleep 0.7; exit 42")
    result = node.ctl(*command.split(), "--timeout=60")
    assert (result.returncode, "42" in result.stderr) == (1, True), result.stderr


def test_stack_restarts_in_order_without_jobs_and_stopped_services(node):
    deploy(node, STACK)
    ctl(node, "service stop shop_idle")
    old = {task.id for task in list_tasks(node)}

    output = ctl(node, "stack restart --all-at-once --timeout=60 shop")

    assert "Leaving service shop_idle stopped" in output
    new = [task.service_annotations.name for task in list_tasks(node) if task.id not in old]
    assert new == ["shop_db", "shop_app", "shop_app", "shop_app"]
    assert ctl(node, "service inspect -f {{.Spec.UpdateConfig.Parallelism}} shop_app") == "1\n"
    # The next update follows the spec again.
    assert "not converged" in node.ctl("service", "restart", "--timeout=1", "shop_app").stderr


def test_service_without_replicas_starts_only_by_name(node):
    deploy(node, STACK.replace("replicas: 3", "replicas: 0"))
    ctl(node, "stack stop shop")
    for command, count in (("stack start shop", "0\n"), ("service start shop_app", "1\n")):
        ctl(node, command)
        assert ctl(node, "service inspect -f {{.Spec.Mode.Replicated.Replicas}} shop_app") == count
