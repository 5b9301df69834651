"""The daily commands behave as in PM2, Compose and systemd."""

import os
import signal
import subprocess
import sys

import pytest

from tests.support.nodes.cluster import RealNode, wait
from tests.support.nodes.shell import Shell

COMPOSE = "services: {{{}: {{image: host, network_mode: host, command: sh -c '{}'}}}}"
START = "start {0} --detach -- sh -c 'echo {0} speaks; exec sleep 1d'"


@pytest.fixture(scope="module")
def node():
    with RealNode("--engine-addr=supervisor://") as node:
        node.start()
        yield node


@pytest.fixture
def shell(node, tmp_path):
    yield Shell(node, tmp_path)
    if names := node.ctl("service", "ls", "-q").stdout.split():
        node.ctl("service", "rm", *names)


@pytest.mark.parametrize("exists", [False, True])
def test_follow_shows_each_line_of_later_programs_once(shell, exists):
    first = "no programs yet"
    if exists:
        shell.run(START.format("zero"))
        first = "zero speaks"
    with shell.popen("logs --follow --raw all") as logs:
        try:
            assert logs.stdout.readline() == f"{first}\n"
            for name in ("one", "two", "three"):
                shell.run(START.format(name))
                assert logs.stdout.readline() == f"{name} speaks\n"
        finally:
            logs.send_signal(signal.SIGINT)
        assert logs.stdout.read() == ""


def test_follow_of_a_stack_shows_only_its_later_programs(shell):
    for name in ("web", "mail"):
        text = COMPOSE.format(name, f"echo {name} speaks; exec sleep 1d")
        (shell.directory / f"{name}.yml").write_text(text)
    shell.run("deploy --detach --name shop web.yml")
    with shell.popen("logs --follow --raw shop") as logs:
        try:
            assert logs.stdout.readline() == "web speaks\n"
            shell.run(START.format("other").replace("--detach", ""))
            shell.run("deploy --detach --name shop web.yml mail.yml")
            assert logs.stdout.readline() == "mail speaks\n"
        finally:
            logs.send_signal(signal.SIGINT)


def test_follow_continues_after_a_restart_of_the_node(node, shell):
    shell.run(START.format("one"))
    with shell.popen("logs --follow --raw all") as logs:
        try:
            assert logs.stdout.readline() == "one speaks\n"
            node.swarmd("restart")
            assert logs.stdout.readline().startswith("Waiting up to")
            shell.run(START.format("two"))
            assert logs.stdout.readline() == "two speaks\n"
        finally:
            logs.send_signal(signal.SIGINT)


def test_exec_is_interactive_only_for_a_person(shell):
    shell.run("start app -- sleep 1d")
    read = "head -n 1 | tr a-z A-Z"
    for flag, command, variables, expected in [
        ("", read, {}, "tty=0 TYPED"),
        ("-i", read, {}, "tty=1 TYPED"),
        ("-t", "true", {}, "tty=0"),
        ("", read, {"CI": "1"}, "tty=1"),
    ]:
        line = f"exec {flag} app sh -c 'test -t 0; echo tty=$?; {command}'"
        screen, _ = shell.screen(line, "typed", **variables)
        assert " ".join(screen.replace("typed", "").split()) == expected
    assert shell.screen("exec app tty") == ("not a tty\n", 1)


def test_failed_scaling_does_not_suggest_undoing_an_earlier_change(node, shell):
    for value in (1, 2):
        shell.run(f"start app --env V={value} -- flock --nonblock lock sleep 1d")
    result = node.ctl("service", "scale", "app=2")
    assert (result.returncode, "rollback" in result.stderr) == (1, False), result.stderr


def test_suspended_program_runs_its_stop_handler(node, shell):
    shell.run("""start app -- sh -c 'trap "touch handled; exit" TERM; sleep 1d & wait'""")
    (pid,) = node.settled().values()
    os.killpg(pid, signal.SIGSTOP)
    shell.run("stop app")
    assert (shell.directory / "handled").exists()


@pytest.mark.parametrize("kind", ["file", "pipe"])
def test_exec_forwards_redirected_input(shell, kind):
    shell.run("start app -- sleep 1d")
    (dump := shell.directory / "dump.sql").write_text("select 1;\n")
    with dump.open() as file:
        stdin, text = (file, None) if kind == "file" else (subprocess.PIPE, dump.read_text())
        with shell.popen("exec app tr a-z A-Z", stdin=stdin) as process:
            assert process.communicate(text, timeout=60)[0] == "SELECT 1;\n"


def test_exec_does_not_wait_for_the_end_of_unread_input(shell):
    shell.run("start app -- sleep 1d")
    with shell.popen("exec app echo done", stdin=subprocess.PIPE) as process:
        assert (process.wait(60), process.stdout.read()) == (0, "done\n")


def test_only_the_daily_logs_merge_the_streams(node, shell):
    shell.run("start app -- sh -c 'echo out; echo Traceback >&2; exec sleep 1d'")
    with shell.popen("logs --raw app", stderr=subprocess.PIPE) as logs:
        output, errors = logs.communicate(timeout=60)
    assert (sorted(output.split()), errors) == (["Traceback", "out"], "")
    result = node.ctl("service", "logs", "--raw", "app")
    assert (result.stdout, result.stderr) == ("out\n", "Traceback\n")


def test_start_keeps_the_commas_of_a_value(shell):
    path = shell.directory / "a=1,b=2"
    flags = f"--env RUST_LOG=info,hyper=warn --log-driver file --log-opt path={path}"
    shell.run(f"start app {flags} -- sh -c 'echo $RUST_LOG; exec sleep 1d'")
    wait(path.read_text, "the program's output")
    assert path.read_text() == "info,hyper=warn\n"


@pytest.mark.parametrize("variable", ["SWARMD_STATE_DIR", "SWARMD_CONFIG"])
def test_swarmctl_uses_the_node_that_swarmd_selects(node, shell, variable):
    shell.run("start app -- sleep 1d")
    (config := shell.directory / "swarmd.toml").write_text(f'state-dir = "{node.state_dir}"')
    value = node.state_dir if variable == "SWARMD_STATE_DIR" else config
    environment = {name: text for name, text in os.environ.items() if not name.startswith("SWARM")}
    result = subprocess.run(
        [sys.executable, "-m", "swarmd.ctl", "service", "ls", "--format={{.Name}}"],
        env=environment | {variable: str(value)},
        capture_output=True,
        text=True,
        check=False,
    )
    assert (result.stdout, result.stderr) == ("app\n", "")
