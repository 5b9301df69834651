"""swarmctl service logs and task logs against a real node."""

import json
import os
import re
import signal
import subprocess
import sys
import time
from collections import Counter
from collections.abc import Iterator
from pathlib import Path

import pexpect
import pytest

from tests.fakes.running_node import freeze
from tests.support.nodes.cluster import RealNode, wait
from tests.support.paths import ROOT

SCRIPT = "echo out; echo err >&2; sleep 1000"


@pytest.fixture(scope="module")
def node() -> Iterator[RealNode]:
    with RealNode() as node:
        node.run()
        create(node, "web", SCRIPT, replicas=2)
        yield node


def create(node: RealNode, name: str, script: str, *options: str, replicas: int = 1) -> None:
    args = ["--name", name, "--image", "host", "--replicas", str(replicas), *options]
    args += ["--update-monitor", "500ms"]  # how long `service create` monitors the tasks
    result = node.ctl(
        "service", "create", *args, "--command", "/bin/sh", "--args=-c", f"--args={script}"
    )
    assert result.returncode == 0, result.stderr


def logs(node: RealNode, *args: str) -> tuple[list[str], list[str]]:
    """Run a command that must succeed and return its stdout and stderr lines."""
    result = node.ctl(*args)
    assert result.returncode == 0, result.stderr
    return result.stdout.splitlines(), result.stderr.splitlines()


def test_lines_have_task_prefix_and_keep_their_stream(node: RealNode):
    out, err = logs(node, "service", "logs", "web")
    pattern = r"web\.[12]\.[0-9a-z]{12}@\S+ +\| "
    assert ["out", "out"] == [re.sub(pattern, "", line) for line in out]
    assert ["err", "err"] == [re.sub(pattern, "", line) for line in err]


def test_raw_omits_prefix(node: RealNode):
    assert (["out"], ["err"]) == logs(node, "task", "logs", "--raw", "web.1")


def test_stream_filter(node: RealNode):
    flags = ("--raw", "--stream", "stderr")
    assert ([], ["err", "err"]) == logs(node, "service", "log", *flags, "web")


def test_timestamps_are_prepended(node: RealNode):
    out, _ = logs(node, "task", "logs", "--timestamps", "--raw", "web.1")
    assert re.fullmatch(r"20\d\d-\d\d-\d\dT\d\d:\d\d:\d\d\.\d+Z out", out[0])


def test_json_prints_one_object_per_line(node: RealNode):
    out, _ = logs(node, "service", "logs", "--format", "json", "web")
    records = [json.loads(line) for line in out]
    assert [("stderr", "err\n")] * 2 + [("stdout", "out\n")] * 2 == sorted(
        (record["stream"], record["text"]) for record in records
    )


def test_tail_applies_per_task(node: RealNode):
    create(node, "count", "seq 100; sleep 1000", replicas=2)
    out, _ = logs(node, "service", "logs", "--raw", "--tail", "2", "count")
    assert ["100", "100", "99", "99"] == sorted(out)


def test_since_omits_earlier_lines(node: RealNode):
    assert ([], []) == logs(node, "service", "logs", "--since", "2100-01-01T00:00:00Z", "web")
    out, _ = logs(node, "service", "logs", "--since", "1h", "web")
    assert 2 == len(out)


@pytest.mark.parametrize(
    ("flags", "message"),
    [
        (("--tail", "few"), "neither a number nor all"),
        (("--since", "2026-13-45"), "is not a time"),
        (("--since", "tea time"), "is not a duration"),
    ],
)
def test_invalid_flag_value_is_reported(node: RealNode, flags, message):
    result = node.ctl("service", "logs", *flags, "web")
    assert 2 == result.returncode
    assert message in result.stderr


def test_unknown_service_is_an_error(node: RealNode):
    result = node.ctl("service", "logs", "nobody")
    assert (1, "Error: service or task nobody not found\n") == (result.returncode, result.stderr)


def test_follow_includes_new_lines_and_new_tasks(node: RealNode):
    create(node, "slow", "echo begun; sleep 2; echo later; sleep 1000")
    args = [sys.executable, "-m", "swarmd.ctl", "service", "logs", "-f", "--no-task-ids", "slow"]
    with (node.root / "followed").open("w+b") as file:
        follower = subprocess.Popen(args, env=node.environment, cwd=ROOT, stdout=file)
        output_file = node.root / "followed"
        wait(lambda: "later" in output_file.read_text(), "the later line")
        assert 0 == node.ctl("service", "update", "--replicas", "2", "slow").returncode
        wait(lambda: output_file.read_text().count("later") == 2, "the line of a later task")
        follower.send_signal(signal.SIGINT)
        assert 130 == follower.wait(10)
    lines = re.sub(r"@\S+", "", output_file.read_text()).splitlines()
    assert ["slow.1 | begun", "slow.1 | later", "slow.2 | begun", "slow.2 | later"] == sorted(lines)


def test_follow_neither_repeats_nor_loses_lines_if_the_agent_crashes(node: RealNode):
    os.mkfifo(pipe := node.root / "input")
    create(node, "echo", f"seq 10; exec cat 0<>{pipe}")
    args = [sys.executable, "-m", "swarmd.ctl", "service", "logs", "--follow", "--raw", "echo"]
    with subprocess.Popen(args, env=node.environment, cwd=ROOT, stdout=subprocess.PIPE) as follower:
        try:
            assert [*range(1, 11)] == [int(follower.stdout.readline()) for _ in range(10)]
            os.kill(agent := node.worker_pid("agent"), signal.SIGKILL)
            pipe.write_text("11\n")
            assert b"11\n" == follower.stdout.readline()
        finally:
            follower.terminate()
    node.wait_ready(without=agent)


def test_command_exits_on_closed_pipe(node: RealNode):
    create(node, "endless", "while :; do echo line; done")
    args = f"{sys.executable} -m swarmd.ctl service logs -f endless | head -n 3"
    output = subprocess.check_output(args, shell=True, env=node.environment, cwd=ROOT, timeout=30)
    assert 3 == len(output.splitlines())
    assert 0 == node.ctl("service", "rm", "endless").returncode


def test_stalled_subscriber_uses_bounded_memory_and_blocks_no_others(node: RealNode):
    create(node, "flood", "while :; do seq 1000; done", "--log-opt", "max-size=50m")
    args = [sys.executable, "-m", "swarmd.ctl", "service", "logs", "-f", "flood"]
    with subprocess.Popen(args, env=node.environment, cwd=ROOT, stdout=subprocess.PIPE) as stuck:
        assert stuck.stdout is not None
        stuck.stdout.read(1)
        time.sleep(1)  # let all queues fill up
        before = resident_bytes(node)
        time.sleep(3)
        growth = [now - then for now, then in zip(resident_bytes(node), before, strict=True)]
        assert max(growth) < 24 << 20
        assert (["out"], ["err"]) == logs(node, "task", "logs", "--raw", "web.1")
        stuck.kill()
    assert 0 == node.ctl("service", "rm", "flood").returncode


def resident_bytes(node: RealNode) -> list[int]:
    sizes = []
    for name in ("agent", "manager"):
        pages = Path(f"/proc/{node.worker_pid(name)}/statm").read_text().split()[1]
        sizes.append(int(pages) * os.sysconf("SC_PAGE_SIZE"))
    return sizes


@pytest.mark.parametrize(("no_color", "has_colour"), [("", True), ("1", False)])
def test_terminal_colours_respect_no_color(node: RealNode, no_color: str, has_colour: bool):
    environment = {k: v for k, v in node.environment.items() if k != "NO_COLOR"}
    environment |= {"TERM": "xterm-256color"} | ({"NO_COLOR": no_color} if no_color else {})
    command = [sys.executable, ["-m", "swarmd.ctl", "service", "logs", "web"]]
    terminal = pexpect.spawn(*command, env=environment, cwd=str(ROOT), timeout=20)
    text = terminal.read().decode()
    colours = set(re.findall(r"\x1b\[(\d+)m", text)) - {"0"}
    assert (2 if has_colour else 0) == len(colours)


def test_successor_of_a_hung_agent_answers_the_request(node: RealNode):
    agent = node.worker_pid("agent")
    freeze(agent)
    out, err = logs(node, "service", "logs", "--raw", "web")
    assert (["out", "out"], ["err", "err"]) == (out, err)
    node.wait_ready(without=agent)


def test_removed_tasks_are_selected_by_replica_or_id(node: RealNode):
    create(node, "old", "echo $N; sleep 1000", "--env=N=slot{{.Task.Slot}}", replicas=2)
    wait(lambda: logs(node, "service", "logs", "old.2")[0])
    (line,), _ = logs(node, "service", "logs", "old.2")
    source = line.split()[0]
    task_id = source.partition("@")[0].rpartition(".")[2]
    logs(node, "service", "scale", "old=0")
    wait(lambda: node.ctl("task", "inspect", task_id).returncode)
    wait(lambda: node.ctl("service", "logs", "old.2").stdout)  # from the node's archive
    logs(node, "service", "scale", "old=2")
    for name in (task_id, source, source.partition("@")[0]):
        assert ([line], []) == logs(node, "service", "logs", name)
    assert ([line], []) == logs(node, "task", "logs", "--follow", task_id)
    wait(lambda: ["slot2", "slot2"] == logs(node, "service", "logs", "--raw", "old.2")[0])
    assert ["slot2"] == logs(node, "task", "logs", "--raw", "old.2")[0]
    for name in ("nosuchtask123", "old.7", "old.1.nosuchtask123"):
        result = node.ctl("service", "logs", "old", name)
        assert f"Error: service or task {name} not found\n" == result.stderr


def test_failed_job_is_reported_by_a_name_that_selects_its_logs(node: RealNode):
    flags = ("--name=job", "--mode=replicated-job", "--restart-condition=none")
    result = node.ctl("service", "create", *flags, "host", "sh", "-c", "echo failing; exit 3")
    name = re.search(r"(job\.\S+) exited with 3", result.stderr)[1]
    assert name in node.ctl("service", "ps", "job").stdout.split()
    assert (["failing"], []) == logs(node, "service", "logs", "--raw", name)
    (line,), _ = logs(node, "logs", "job")
    assert re.fullmatch(r"job\.[0-9a-z]{12}@\S+ \| failing", line)
    assert ([line], []) == logs(node, "logs", line.split()[0])


@pytest.fixture(scope="module")
def shop(node: RealNode) -> None:
    for name in ("api", "worker"):
        label = "--label=com.docker.stack.namespace=shop"
        create(node, f"shop_{name}", f"echo first; echo {name}; sleep 1000", label)


@pytest.mark.usefixtures("shop")
def test_stack_logs_show_only_the_services_of_the_stack(node: RealNode):
    command = ("stack", "logs", "--raw", "--tail=1", "shop")
    wait(lambda: logs(node, *command) == (["api", "worker"], []), "the last line of each service")
    for name in ("web", ""):
        assert f"Error: stack {name} not found\n" == node.ctl("stack", "logs", name).stderr


@pytest.mark.usefixtures("shop")
@pytest.mark.parametrize(
    ("command", "hint"),
    [
        *(
            (f"service {verb} api", "did you mean shop_api?")
            for verb in ("ps", "rm", "stop", "start", "restart", "inspect", "history", "update")
        ),
        *((f"{verb} api", "did you mean shop_api?") for verb in ("ps", "service logs", "stats")),
        ("service scale api=2", "did you mean shop_api?"),
        ("service restart api.1", "did you mean shop_api.1?"),
        ("service restart shop_*", "for the whole stack, run `swarmd restart shop`"),
        ("service logs shop", "for the whole stack, run `swarmd logs shop`"),
    ],
)
def test_unknown_service_has_a_suggestion(node: RealNode, command: str, hint: str):
    result = node.ctl(*command.split())
    assert (1, f"{hint}\n") == (result.returncode, result.stderr.partition("not found: ")[2])


def test_explain_prefers_a_stack_to_the_ids_that_begin_with_its_name(node: RealNode):
    flags = ("--detach", "--constraint=node.labels.none==1", "--replicas=37")
    logs(node, "service", "create", "--name=many", *flags, "host", "true")
    wait(lambda: len(node.ctl("service", "ps", "-q", "many").stdout.split()) == 37)
    ((name, _),) = Counter(
        key[0] for key in logs(node, "service", "ps", "-q", "many")[0]
    ).most_common(1)
    assert "is ambiguous" in node.ctl("explain", name).stderr
    create(node, f"{name}_web", SCRIPT, f"--label=com.docker.stack.namespace={name}")
    assert f"{name}_web" in logs(node, "explain", name)[0][0]
