"""End-to-end tests of swarmctl against a real node."""

import json
import re
import subprocess
from collections.abc import Iterator

import pytest

from tests.support.nodes.cluster import RealNode

pytestmark = pytest.mark.timeout(180)
SHORT_MONITOR = ("--update-monitor", "1s")  # the default is five seconds
SLEEP = ("--image", "host", "--command", "sleep", "--args", "1000", *SHORT_MONITOR)


@pytest.fixture(scope="module")
def node() -> Iterator[RealNode]:
    with RealNode() as node:
        node.run()
        node.wait_ready()
        yield node


def output_lines(result: "subprocess.CompletedProcess[str]") -> list[str]:
    assert 0 == result.returncode, result.stderr
    return result.stdout.splitlines()


def error_line(result: "subprocess.CompletedProcess[str]") -> str:
    """Assert that the command failed, and return the error without the advice that follows it."""
    assert 1 == result.returncode
    return result.stderr.splitlines()[0]


def columns(line: str) -> list[str]:
    return [cell for cell in line.split("  ") if cell]


def test_service_lifecycle(node: RealNode) -> None:
    create = ("service", "create", "--name", "web", *SLEEP, "--replicas", "2")
    (service_id,) = output_lines(node.ctl_process(*create))
    listed = output_lines(node.ctl_process("service", "ls"))
    assert [service_id, "web", "replicated", "2/2", "host"] == [
        c.strip() for c in columns(listed[1])
    ]
    assert [service_id] == output_lines(node.ctl("svc", "ls", "-q"))
    details = output_lines(node.ctl("service", "inspect", "web"))
    assert f"ID       : {service_id}" == details[0]
    assert 2 == sum("RUNNING" in line and "web." in line for line in details)
    output_lines(node.ctl("service", "update", "web", "--replicas", "3", "--env", "A=1"))
    tasks = json.loads("\n".join(output_lines(node.ctl("task", "ls", "--format", "proto"))))
    assert {"1", "2", "3"} == {task["slot"] for task in tasks}
    assert {"A=1"} == {task["spec"]["container"]["env"][0] for task in tasks}
    assert [service_id] == output_lines(node.ctl("service", "rm", "web"))


def test_objects_resolve_by_name_id_or_id_prefix(node: RealNode) -> None:
    service_ids = [
        output_lines(
            node.ctl("service", "create", "--name", name, *SLEEP, "--replicas", "0", "-d")
        )[0]
        for name in ("twin-1", "twin-2")
    ]
    for reference in ("twin-1", service_ids[0], service_ids[0][:12]):
        assert service_ids[0] in output_lines(node.ctl("service", "inspect", reference))[0]
    node_id = output_lines(node.ctl("node", "ls", "-q"))[0]
    assert node_id in output_lines(node.ctl("node", "inspect", node_id[:6]))[0]
    assert "service nobody not found" in error_line(node.ctl("service", "inspect", "nobody"))
    output_lines(node.ctl("service", "rm", *service_ids))


def test_rejected_service_reports_reason(node: RealNode) -> None:
    result = node.ctl(
        "service", "create", "--name", "bad", "--image", "host", "--command", "nosuch"
    )
    assert "nosuch is not found" in error_line(result)
    output_lines(node.ctl("service", "rm", "bad"))


def test_unschedulable_service_reports_reason(node: RealNode) -> None:
    unsatisfiable = ("--constraint", "node.labels.zone==moon", "--timeout", "1")
    result = node.ctl("service", "create", "--name", "lost", *SLEEP, *unsatisfiable)
    assert "swarmctl node update --label-add zone=moon NODE" in error_line(result)
    assert "node.labels.zone==moon (is not set)" in result.stderr
    output_lines(node.ctl("service", "rm", "lost"))


def test_failed_update_shows_task_output_and_rollback_command(node: RealNode) -> None:
    output_lines(node.ctl("service", "create", "--name", "up", *SLEEP, "-d"))
    args = "-c,echo no module named payments >&2; exit 3"
    broken = ("--command", "sh", "--args", args, "--update-monitor", "1s")
    result = node.ctl("service", "update", "up", *broken, "--restart-condition", "none")
    assert "up: update paused: up.1 exited with 3" == error_line(result)
    assert "  | no module named payments" in result.stderr.splitlines()
    assert "swarmctl service rollback up" in result.stderr
    output_lines(node.ctl("service", "rm", "up"))


def test_waiting_stops_when_tasks_exit(node: RealNode) -> None:
    once = ("--restart-condition", "on-failure")
    output_lines(node.ctl("service", "create", "--name", "init", *once, "host", "true"))
    output_lines(node.ctl("service", "scale", "init=2"))
    never = ("--restart-condition", "none")
    result = node.ctl("service", "create", "--name", "bad", *never, "host", "sh", "-c", "exit 3")
    assert "bad: service failed: bad.1 exited with 3" == error_line(result)
    short_delay = ("--restart-delay", "10ms")
    result = node.ctl("service", "create", "--name", "daemon", *short_delay, "host", "true")
    assert "daemonizes" in error_line(result)
    output_lines(node.ctl("service", "rm", "init", "bad", "daemon"))


def test_scale_rollback_restart_and_task_history(node: RealNode) -> None:
    for name in ("front", "back"):
        output_lines(
            node.ctl(
                "service", "create", "-d", *SHORT_MONITOR, "--name", name, "host", "sleep", "1000"
            )
        )
    scaled = output_lines(node.ctl("service", "scale", "front=2", "back=2"))
    assert ["front scaled to 2", "back scaled to 2"] == scaled
    output_lines(node.ctl("service", "rollback", "front"))
    output_lines(node.ctl("service", "update", "--force", "--update-monitor", "1s", "front"))
    names = [line[14:].split("  ")[0] for line in output_lines(node.ctl("service", "ps", "front"))]
    assert ["NAME", "front.1", r" \_ front.1"] == [name.rstrip() for name in names[:3]]
    running = ("--filter", "desired-state=running", "--format", "{{.Name}} {{.CurrentState}}")
    rows = output_lines(node.ctl("service", "ps", *running, "front", "back"))
    assert ["back.1", "back.2", "front.1"] == [line.split()[0] for line in rows]
    node_tasks = output_lines(node.ctl("node", "ps", "-q", "self"))
    assert set(output_lines(node.ctl("service", "ps", "-q", "front"))) <= set(node_tasks)
    output_lines(node.ctl("service", "restart", "front", "back"))
    output_lines(node.ctl("service", "rm", "front", "back"))


def test_jobs_run_to_completion_and_report_progress(node: RealNode) -> None:
    replicated = ("--mode", "replicated-job", "--replicas", "5", "--max-concurrent", "2")
    output_lines(node.ctl("service", "create", "--name", "five", *replicated, "host", "true"))
    output_lines(
        node.ctl("service", "create", "--name", "each", "--mode", "global-job", "host", "true")
    )
    listed = output_lines(node.ctl("service", "ls", "--format", "{{.Name}} {{.Replicas}}"))
    assert {"five 0/2 (5/5 completed)", "each 0/0 (1/1 completed)"} <= set(listed)
    once = ("--mode", "replicated-job", "--restart-condition", "none")
    result = node.ctl("service", "create", "--name", "bad", *once, "host", "false")
    assert re.search(r"bad\.[0-9a-z]{25} exited with 1", error_line(result))
    output_lines(node.ctl("service", "rm", "five", "each", "bad"))


def test_usage_errors_include_suggestions(node: RealNode) -> None:
    for args, hint in (
        (("service", "sacle", "web=2"), "Did you mean 'scale'?"),
        (("service", "scale", "web", "2"), "write web=2"),
        (("service", "create", "--relpicas", "3"), "Did you mean '--replicas'?"),
        (("service", "ls", "--fitler", "name=web"), "Did you mean '--filter'?"),
        (("service", "ls", "--filter", "colour=red"), "with KEY one of id, label, mode or name"),
        (("service", "ls", "--format", "{{.Nmae}}"), "fields: ID, Name, Mode"),
    ):
        result = node.ctl(*args)
        assert (2, "") == (result.returncode, result.stdout)
        assert hint in result.stderr.splitlines()[-1]


def test_names_are_completed(node: RealNode) -> None:
    output_lines(
        node.ctl("service", "create", "-d", "--name", "webshop", *SLEEP, "--replicas", "0")
    )
    node.environment |= {
        "_SWARMCTL_COMPLETE": "bash_complete",
        "COMP_WORDS": "swarmctl service inspect we",
        "COMP_CWORD": "3",
    }
    try:
        assert ["plain,webshop"] == output_lines(node.ctl_process())
    finally:
        for name in ("_SWARMCTL_COMPLETE", "COMP_WORDS", "COMP_CWORD"):
            del node.environment[name]
    output_lines(node.ctl("service", "rm", "webshop"))


def test_node_is_labelled_drained_and_activated(node: RealNode) -> None:
    name = output_lines(node.ctl("node", "ls", "-q"))[0]
    output_lines(node.ctl("node", "update", name, "--label", "zone=a"))
    assert "zone=a" in "\n".join(output_lines(node.ctl("node", "inspect", name)))
    drained = node.ctl("node", "drain", name)
    assert (0, "") == (drained.returncode, drained.stdout)
    assert "swarmctl node activate" in drained.stderr
    assert "Drain" in output_lines(node.ctl("node", "ls"))[1]
    assert "already drained" in error_line(node.ctl("node", "drain", name))
    output_lines(node.ctl("node", "activate", name))
    assert "last manager" in error_line(node.ctl("node", "demote", name))


def test_cluster_inspect_and_update(node: RealNode) -> None:
    before = output_lines(node.ctl("cluster", "inspect", "default"))
    output_lines(
        node.ctl("cluster", "update", "default", "--heartbeatperiod", "2s", "--taskhistory", "3")
    )
    output_lines(node.ctl("cluster", "update", "default", "--rotate-join-token", "worker"))
    after = output_lines(node.ctl("cluster", "inspect"))
    assert "  Task history entries : 3" in after
    assert "  Dispatcher heartbeat period : 2s" in after
    tokens = [[line for line in details if "SWMTKN-1-" in line] for details in (before, after)]
    assert tokens[0][0] != tokens[1][0]
    assert tokens[0][1] == tokens[1][1]


def test_join_token_prints_complete_command(node: RealNode) -> None:
    (token,) = output_lines(node.ctl("cluster", "join-token", "-q", "worker"))
    line = f"    swarmd start --join-addr {node.remote} --join-token {token}"
    assert line in output_lines(node.ctl("cluster", "join-token", "worker"))


def test_piped_output_has_no_color(node: RealNode) -> None:
    assert "\033" not in "".join(output_lines(node.ctl_process("node", "ls")))


def test_missing_socket_is_reported(node: RealNode) -> None:
    result = node.ctl_process("--socket", "/nowhere/swarmd.sock", "node", "ls")
    assert "cannot connect to swarmd at /nowhere/swarmd.sock: is it running?" in error_line(result)


def test_context_quotes_socket_path(node: RealNode) -> None:
    directory = node.root / "Jörg's node #1"
    directory.symlink_to(node.root)
    (line,) = output_lines(node.ctl("--socket", str(directory / node.socket.name), "context"))
    host = subprocess.check_output(["sh", "-c", f'{line}; printf %s "$DOCKER_HOST"'], text=True)
    assert f"unix://{directory}/swarmd-docker.sock" == host


def test_completion_script_is_generated(node: RealNode) -> None:
    assert "_SWARMCTL_COMPLETE" in "\n".join(output_lines(node.ctl("completion", "bash")))


def test_both_join_tokens_can_be_rotated_at_once(node: RealNode) -> None:
    def tokens() -> set[str]:
        return {output_lines(node.ctl("cluster", "join-token", "-q", role))[0] for role in roles}

    roles = ("worker", "manager")
    before = tokens()
    output_lines(node.ctl("cluster", "update", *(f"--rotate-join-token={role}" for role in roles)))
    assert before.isdisjoint(tokens())
