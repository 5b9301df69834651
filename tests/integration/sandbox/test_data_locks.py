"""A node never gives a replica's data directory to two tasks at once."""

import os
import signal
import subprocess
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from swarmd import api
from swarmd.api.conditions import TaskCondition
from tests.support.host.ports import free_port
from tests.support.nodes.cluster import wait
from tests.support.nodes.sandbox import SECONDS, Service, ctl

START_FIRST = ("--update-order=start-first", "--update-monitor=100ms")
RECORDER = """cd "$DATA_DIRECTORY"
trap 'while [ -e hold ]; do sleep 0.05; done; echo stop >>events; exit' TERM
echo start >>events; sleep 1000 & wait"""
COMMAND = ("sh", "-c", RECORDER)
POSTGRES = """export PGDATA="$DATA_DIRECTORY/db"
[ -d "$PGDATA" ] || "$0/initdb" --no-sync --auth=trust
exec "$0/postgres" -h 127.0.0.1 -k /tmp"""


def data_directory(service):
    directory = Path(service.shell("echo $DATA_DIRECTORY").strip())
    wait((directory / "events").exists, "the program to start", SECONDS)
    return directory


def assert_handovers(directory, count):
    events = directory / "events"
    wait(lambda: events.read_text().count("start") > count, "the last start", SECONDS)
    assert ["start", *["stop", "start"] * count] == events.read_text().split()


@pytest.mark.parametrize(
    ("old_flag", "new_flag"), [("--sandbox", "--no-sandbox"), ("--no-sandbox", "--sandbox")]
)
def test_recreated_service_waits_across_an_agent_restart(node, create, old_flag, new_flag):
    flags = (f"--name=db{old_flag}", "--data-directory", "--stop-grace-period=5m")
    old = Service(node, old_flag, *flags, command=COMMAND)
    directory = data_directory(old)
    (holder,) = node.running(old.id)
    (directory / "hold").touch()
    node.remove_service(old.id, settle=False)
    # Otherwise, the manager would hold the new task back before the node has to.
    node.call("RemoveTask", api.RemoveTaskRequest(task_id=holder))
    new = create(new_flag, *flags, command=COMMAND)
    try:
        reason = TaskCondition.DATA_LOCKED.text(holder)
        wait(lambda: [reason] == [task.status.err for task in node.tasks(new.id)], reason)
        agent = node.worker_pid("agent")
        os.kill(agent, signal.SIGKILL)
        node.wait_ready(without=agent)
        assert create("--sandbox", "--data-directory").pid
    finally:
        (directory / "hold").unlink()
    assert_handovers(directory, 1)
    assert "events\n" == new.shell("ls $DATA_DIRECTORY", flags=["--one-off"])


@pytest.mark.parametrize("sandbox", ["--sandbox", "--no-sandbox"])
def test_canary_and_restart_stop_first(node, create, sandbox):
    flags = (sandbox, "--data-directory", "--replicas=2", *START_FIRST)
    service = create(*flags, command=COMMAND)
    node.settled(service.id)
    ctl(node, "service", "update", "--canary=1", "--env-add=A=1", service.id)
    ctl(node, "service", "promote", service.id)
    name = node.tasks(service.id)[0].service_annotations.name
    for slot in (1, 2):
        ctl(node, "service", "restart", f"{name}.{slot}")
        (directory,) = node.state_dir.parent.glob(f"*/data/{name}/{slot}")
        assert_handovers(directory, 2)


def test_shared_data_allows_start_first(node, create):
    check = "--health-cmd=test $(grep -c start $DATA_DIRECTORY/events) = $STARTS"
    health = (check, "--health-interval=100ms", "--health-retries=1000", "--env=STARTS=1")
    flags = ("--sandbox", "--data-directory", "--shared-data", *START_FIRST, *health)
    service = create(*flags, command=COMMAND)
    events = data_directory(service) / "events"
    ctl(node, "service", "update", "--env-add=STARTS=2", service.id)
    node.settled(service.id)
    assert ["start", "start", "stop"] == events.read_text().split()


def test_postgresql_keeps_its_committed_rows_through_a_start_first_update(node, create):
    programs = max(Path("/usr/lib/postgresql").glob("*/bin"), default=None)
    if programs is None:
        pytest.skip("not installed: postgresql")
    old_port, new_port = free_port(), free_port()

    def query(sql):
        url = f"postgres://nobody@127.0.0.1:{old_port},127.0.0.1:{new_port}/postgres"
        argv = [programs / "psql", "-Atc", sql, url]
        return subprocess.run(argv, capture_output=True, text=True, check=False).stdout.split()

    service = create(
        *("--sandbox", "--data-directory", "--user=nobody", f"--env=PGPORT={old_port}"),
        *(f"--health-cmd={programs}/pg_isready -h /tmp", "--health-interval=500ms"),
        *("--health-retries=200", *START_FIRST),
        command=("sh", "-c", POSTGRES, str(programs)),
    )
    node.settled(service.id, SECONDS)
    assert query("create table rows (id text default gen_random_uuid())")
    committed = set()
    with ThreadPoolExecutor() as pool:
        change = f"--env-add=PGPORT={new_port}"
        update = pool.submit(ctl, node, "service", "update", change, service.id)
        while not update.done():
            committed.update(query("insert into rows default values returning id")[:1])
        update.result()
    node.settled(service.id)
    assert committed
    assert committed == set(query("select id from rows"))
