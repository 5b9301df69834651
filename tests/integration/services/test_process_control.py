"""Stop, start, restart, signal and reload host processes on a real node."""

import json
import os
import re
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from swarmd import api
from tests.support.nodes.cluster import RealNode, wait

pytestmark = pytest.mark.timeout(400)
SECONDS = 90
# Appends the config to a file at the start and at each SIGHUP, and crashes on a bad config.
SERVER = """
load() {
    text=$(cat "$CREDENTIALS_DIRECTORY/conf/site")
    [ "$text" = bad ] && exit 1
    echo "$text" >> "$0"
}
trap load HUP
load
while :; do sleep 0.1; done
"""
# An event listener that appends each event to a file.
LISTENER = """
import sys
from supervisor.childutils import listener
while True:
    _, payload = listener.wait()
    with open(sys.argv[1], "a") as events:
        print(payload, file=events)
    listener.ok()
"""


@pytest.fixture(scope="module")
def node() -> Iterator[RealNode]:
    with RealNode() as started:
        started.start()
        yield started


def ctl(node: RealNode, line: str, *args: str) -> str:
    result = node.ctl(*line.split(), *args)
    assert 0 == result.returncode, result.stderr
    return result.stdout


def create(node: RealNode, flags: str, *command: str) -> str:
    return ctl(node, f"service create -q --update-monitor 1ms {flags} host", *command).strip()


def replicas(node: RealNode, name: str) -> str:
    return ctl(node, f"service ls --filter name={name} --format", "{{.Replicas}}").strip()


def lines(path: Path) -> list[str]:
    return path.read_text().split() if path.exists() else []


def supervisorctl(node: RealNode, *args: str) -> "subprocess.CompletedProcess[str]":
    config = str(node.state_dir / "supervisord.conf")
    command = [sys.executable, "-m", "supervisor.supervisorctl", "-c", config, *args]
    return subprocess.run(command, capture_output=True, text=True, timeout=SECONDS, check=False)


def create_server(node: RealNode, name: str, flags: str) -> tuple[str, Path]:
    """Create two replicas of SERVER with the config `one`, and return the ID and output file."""
    output = node.root / f"{name}.out"
    ctl(node, f"config create {name}", write(node, "one"))
    flags += f" --name {name} --replicas 2 --config source={name},target=conf/site"
    service_id = create(node, flags, "sh", "-c", SERVER, str(output))
    wait(lambda: lines(output) == ["one"] * 2, "the signal handlers", SECONDS)
    return service_id, output


def write(node: RealNode, text: str) -> str:
    path = node.root / "input"
    path.write_text(text)
    return str(path)


def update_state(node: RealNode, service_id: str) -> int:
    service = node.call("GetService", api.GetServiceRequest(service_id=service_id)).service
    return int(service.update_status.state)


@pytest.mark.parametrize(("mode", "count"), [("--replicas 3", 3), ("--mode global", 1)])
def test_stopped_service_keeps_its_size_across_updates(node: RealNode, mode: str, count: int):
    name = f"size{count}"
    service_id = create(node, f"--name {name} {mode}", "sleep", "1000")
    ctl(node, f"service stop {name}")
    assert "0/0 (stopped)" == replicas(node, name)
    ctl(node, f"service update --env-add A=1 --constraint node.role==manager {name}")
    assert "0/0 (stopped)" == replicas(node, name)
    assert "is stopped: run" in node.ctl("service", "restart", name).stderr
    ctl(node, f"service start {name}")
    node.wait_running(service_id, count)


def test_stop_cancels_a_scheduled_run(node: RealNode):
    service_id = ctl(node, "service create -d --name nightly --schedule @yearly host sleep 1000")
    ctl(node, "service run -d nightly")
    wait(lambda: replicas(node, "nightly").startswith("1/1"), "the run", SECONDS)
    ctl(node, "service stop nightly")
    assert [api.TaskState.SHUTDOWN] == [t.status.state for t in node.tasks(service_id.strip())]
    ctl(node, "service start nightly")
    assert "stopped" not in replicas(node, "nightly")
    assert not node.running(service_id.strip())


def test_stack_stops_and_starts_in_dependency_order(node: RealNode):
    output = node.root / "order"
    script = (
        f"trap 'echo stop-$$0 >> {output}; exit' TERM; echo start-$$0 >> {output}; sleep 999 & wait"
    )

    def service(name: str, **depends_on: str) -> dict[str, object]:
        return {
            "image": "host",
            "command": ["sh", "-c", script, name],
            "healthcheck": {
                "test": f"tail -n 2 {output} | grep -x start-{name}",
                "interval": "100ms",
                "retries": 10000,
            },
            "deploy": {"update_config": {"monitor": "1ms"}},
            "depends_on": {other: {"condition": value} for other, value in depends_on.items()},
        }

    migrate = {
        "image": "host",
        "command": ["sh", "-c", f"echo migrate >> {output}"],
        "deploy": {"mode": "replicated-job"},
    }
    services = {
        "migrate": migrate,
        "db": service("db", migrate="service_completed_successfully"),
        "app": service("app", db="service_healthy"),
    }
    ctl(
        node, "stack deploy --detach=false shop -c", write(node, json.dumps({"services": services}))
    )
    ctl(node, "stack stop shop")
    ctl(node, "stack start shop")
    assert lines(output) == [
        *("migrate", "start-db", "start-app"),
        *("stop-app", "stop-db", "start-db", "start-app"),
    ]
    ctl(node, "stack stop shop")


def test_restart_and_signal_address_one_replica(node: RealNode):
    service_id, output = create_server(node, "single", "--update-order start-first")
    before = {task.slot: task.id for task in node.tasks(service_id)}
    assert "single.2\n" == ctl(node, "service signal HUP single.2")
    wait(lambda: len(lines(output)) == 3, "the signal", SECONDS)
    assert "single.1\nsingle.2\n" == ctl(node, "service signal SIGHUP single")
    wait(lambda: len(lines(output)) == 5, "both signals", SECONDS)
    ctl(node, "service restart single.2")
    running = node.running(service_id)
    assert (2, True, False) == (len(running), before[1] in running, before[2] in running)
    assert "replica single.3 not found" in node.ctl("service", "signal", "HUP", "single.3").stderr
    ctl(node, "service rm single")


@pytest.mark.parametrize("mode", ["replicated", "global"])
def test_restart_revives_a_replica_that_has_exited(node: RealNode, mode: str):
    flags = f"--name {mode} --mode {mode} --restart-condition none"
    service_id = create(node, flags, "sleep", "1000")
    before = node.wait_running(service_id, 1)
    replica = f"{mode}.{1 if mode == 'replicated' else node.report['node_id']}"
    ctl(node, f"service signal KILL {replica}")
    shutdown = [api.TaskState.SHUTDOWN]
    wait(lambda: [t.desired_state for t in node.tasks(service_id)] == shutdown, "the exit", SECONDS)
    ctl(node, f"service restart {replica}")
    node.wait_running(service_id, 1, exclude=before)


def test_invalid_template_pauses_a_reload_and_keeps_the_tasks(node: RealNode):
    service_id, output = create_server(node, "templated", "--reload-signal HUP")
    before = node.running(service_id)
    ctl(node, "config create --template-driver golang broken", write(node, '{{secret "none"}}'))
    change = "--config-rm templated --config-add source=broken,target=conf/site"
    ctl(node, f"service update -d {change} templated")
    paused = api.UpdateStatus.UpdateState.PAUSED
    wait(lambda: update_state(node, service_id) == paused, "the pause", SECONDS)
    errors = {task.status.err for task in node.tasks(service_id)}
    assert {"", "reload failed: configs: broken: template expansion failed"} == errors
    assert (before, ["one"] * 2) == (node.running(service_id), lines(output))
    ctl(node, "service rm templated")


def test_config_change_reloads_tasks_in_place(node: RealNode):
    service_id, output = create_server(node, "site", "--reload-signal HUP")
    before = node.running(service_id)
    ctl(node, "config update site", write(node, "two"))
    wait(lambda: lines(output)[2:] == ["two"] * 2, "the reload", SECONDS)
    ctl(node, "service rollback site")
    wait(lambda: lines(output)[4:] == ["one"] * 2, "the rollback", SECONDS)
    assert before == node.running(service_id)
    ctl(node, "service update --env-add A=1 site")
    node.wait_running(service_id, 2, exclude=before)
    ctl(node, "service rm site")


def test_crash_after_a_reload_rolls_back(node: RealNode):
    flags = "--reload-signal HUP --update-failure-action rollback --rollback-monitor 1ms"
    service_id, output = create_server(node, "fragile", f"{flags} --update-delay 10m")
    before = node.running(service_id)
    result = node.ctl("config", "update", "fragile", write(node, "bad"))
    assert (1, True) == (result.returncode, "update failed and was rolled back" in result.stderr)
    assert "service rollback" not in result.stderr
    rolled_back = api.UpdateStatus.UpdateState.ROLLBACK_COMPLETED
    wait(lambda: update_state(node, service_id) == rolled_back, "the rollback", SECONDS)
    wait(lambda: lines(output) == ["one"] * 3, "the replacement", SECONDS)
    assert 1 == len(before.keys() & node.running(service_id).keys())
    ctl(node, "service rm fragile")


def test_supervisorctl_restart_runs_the_same_tasks_again(node: RealNode):
    flags = "--name manual --replicas 2 --restart-condition none"
    service_id = create(node, flags, "sleep", "1000")
    before = node.running(service_id)
    result = supervisorctl(node, "restart", "manual:*")
    assert (0, 2) == (result.returncode, result.stdout.count(": started")), result.stdout
    wait(
        lambda: set(before.values()).isdisjoint(node.running(service_id).values()),
        "the new PIDs",
        SECONDS,
    )
    assert before.keys() == node.running(service_id).keys()


def test_supervisorctl_status_succeeds_after_updates_and_jobs(node: RealNode):
    ctl(node, "service create -q --name once --mode replicated-job host true")
    service_id = create(node, "--name steady", "sleep", "1000")
    before = node.running(service_id)
    ctl(node, "service restart steady")
    node.wait_running(service_id, 1, exclude=before)
    result = supervisorctl(node, "status")
    assert (0, 1) == (result.returncode, result.stdout.count("steady:")), result.stdout
    tasks = json.loads(node.swarmd("status", "--json").stdout)["tasks"]
    assert 2 == sum(task["name"].startswith("steady") for task in tasks)


def test_supervisorctl_stop_without_a_start_replaces_the_task(node: RealNode):
    service_id = create(node, "--name dropped", "sleep", "1000")
    before = node.running(service_id)
    assert 0 == supervisorctl(node, "stop", "dropped:*").returncode
    node.wait_running(service_id, 1, exclude=before)


def test_listener_receives_the_service_name_and_does_not_block_shutdown():
    with RealNode() as node:
        node.start()
        events = node.root / "events"
        with (node.state_dir / "supervisord.conf").open("a") as config:
            config.write(
                "[eventlistener:crashes]\nevents=PROCESS_STATE_EXITED\n"
                f"command={sys.executable} {write(node, LISTENER)} {events}\n"
            )
        assert 0 == supervisorctl(node, "update", "crashes").returncode
        flags = "--name report --mode replicated-job --exit-codes 0,2"
        service_id = ctl(node, f"service create -q {flags} host sh -c", "exit 2").strip()
        (task,) = node.tasks(service_id)
        wait(lambda: lines(events), "the event", SECONDS)
        name = f"report.{task.node_id}.{task.id}"
        assert {f"processname:{name}", "groupname:report", "expected:1"} <= set(lines(events))
        assert "0\n" == supervisorctl(node, "pid", f"report:{name}").stdout
        create(node, "--name web", "sleep", "1000")
        assert 0 == node.swarmd("stop", "--tasks").returncode
        wait(lambda: not node.processes(), "all processes to exit", SECONDS)


def test_reload_uses_the_signal_or_the_command(node: RealNode):
    service_id, output = create_server(node, "again", "")
    assert "--reload-signal SIGNAL again" in node.ctl("service", "reload", "again").stderr
    ctl(node, "service update --reload-signal HUP again")
    assert "again.2\n" == ctl(node, "service reload again.2")
    wait(lambda: len(lines(output)) == 3, "the signal", SECONDS)
    command = '! grep bad "$CREDENTIALS_DIRECTORY/conf/site" && kill -HUP $MAINPID'
    ctl(node, "service update again --label-rm swarmd.reload-signal --reload-command", command)
    wait(lambda: len(lines(output)) == 5, "the new tasks", SECONDS)
    before = node.running(service_id)
    ctl(node, "config update again", write(node, "two"))
    wait(lambda: lines(output)[5:] == ["two"] * 2, "the reloads", SECONDS)
    node.ctl("config", "update", "again", write(node, "bad"))
    paused = api.UpdateStatus.UpdateState.PAUSED
    wait(lambda: update_state(node, service_id) == paused, "the pause", SECONDS)
    result = node.ctl("service", "reload", "again")
    assert "the reload command exited with 1; output: bad" in result.stderr
    assert (1, before) == (result.returncode, node.running(service_id))
    ctl(node, "service rm again")


def test_status_explains_programs_that_are_not_running(node: RealNode):
    commands = {
        "crashed": ("--restart-max-attempts 6 --restart-max-delay 1s --no-breaker", "kill -9 $$"),
        "delayed": ("--restart-delay 1h", "exit 3"),
        "nowhere": ("--constraint node.labels.a==b", "true"),
        "patient": ("--depends-on nowhere", "true"),
        "resting": ("--replicas 0 --label swarmd.stopped=replicas=1", "true"),
    }
    for name, (flags, script) in commands.items():
        ctl(node, f"service create -d --name {name} {flags} host sh -c", script)

    def summary() -> list[object]:
        status = json.loads(node.swarmd("status", "--json").stdout)
        return [row["state"] for row in status["not_running"] if row["service"] in commands] + [
            (row["wanted"], row["restarts"], row["last_failure"]["exit_code"])
            for row in status["services"]
            if row["name"] == "crashed" and row["last_failure"]
        ]

    expected = ["failed", "backoff", "pending", "waiting", "stopped", (1, 6, 137)]
    wait(lambda: summary() == expected, "the reasons", SECONDS)
    assert re.search("exit 137: SIGKILL at .*, not restarted", node.swarmd("status").stdout)
    ctl(node, "service rm", *reversed(commands))


@pytest.mark.skipif(os.getuid() != 0, reason="needs cgroups")
def test_kills_are_reported(node: RealNode):
    flags = "--name hungry --limit-memory 16M --stop-grace-period 1s"
    create(node, flags, "sh", "-c", "trap '' TERM; tail /dev/zero; sleep 1000")
    message = "out of memory: 1 child process was killed"
    wait(lambda: message in node.swarmd("status", "hungry").stdout, "the OOM kill", SECONDS)
    assert message in node.ctl("stats", "hungry").stderr
    assert message in ctl(node, "explain hungry")
    message = "killed after the stop grace period (1s)"
    assert f"hungry.1: {message}" in node.ctl("service", "restart", "hungry").stderr
    assert message in ctl(node, "service ps --no-trunc hungry")
    wait(lambda: message in ctl(node, "explain hungry"), "the journal entry", SECONDS)
    ctl(node, "service rm hungry")
