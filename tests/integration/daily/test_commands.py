"""The daily commands on a real node."""

import json
import os
import re
import socket
import sys

import psutil
import pytest

from swarmd.rpc.limits import MAX_MESSAGE_BYTES
from tests.support.consistency.quorum import suspend
from tests.support.manual.advice import follow
from tests.support.nodes.cluster import RealNode, wait
from tests.support.nodes.shell import Shell
from tests.support.nodes.unix_users import User, open_to_users

COMPOSE = """
x-app: &app
  image: host
  network_mode: host
  command: sh -c 'echo up; exec sleep 1d'
  environment: {PASSWORD: hunter22}
  deploy: {replicas: 2, update_config: {monitor: 100ms}}
services:
  db: *app
  web: {<<: *app, depends_on: [db]}
"""


def project(node, path, text=COMPOSE):
    shell = Shell(node, node.root / path)
    shell.directory.mkdir(parents=True)
    (shell.directory / "compose.yml").write_text(text)
    return shell


def programs(node, name):
    rows = json.loads(node.ctl("status", "--json", name).stdout)["programs"]
    return {row["name"]: (row["state"], row["running"]) for row in rows}


@pytest.fixture(scope="module")
def node():
    with RealNode("--engine-addr=supervisor://") as node:
        node.start()
        yield node


@pytest.fixture(scope="module")
def shell(node):
    shell = project(node, "shop")
    shell.run("deploy")
    project(node, "other", f"name: blog\n{COMPOSE}".replace("web:", "feed:")).run("deploy")
    return shell


@pytest.mark.parametrize(
    ("line", "status", "message"),
    [
        ("stop web ''", 1, "a name is empty"),
        ("stop ''", 1, "a name is empty"),
        ("restart web wbe", 1, "no program is named wbe: did you mean web?"),
        ("stop web db", 1, "db is ambiguous: use blog_db or shop_db"),
        ("stop web.1 web.3", 1, "shop_web has no replica 3"),
        ("rm blog web", 1, "needs the full name of web: shop_web"),
        ("rm shop_web.1", 1, "shop_web.1 is a replica"),
        ("stop web --tasks", 2, "--tasks applies to swarmd itself"),
        ("start web --autolock", 2, "--autolock applies to swarmd itself"),
        ("start shop -- sleep 1d", 1, "shop already exists"),
        ("start new sleep 1d", 1, "start NAME -- COMMAND"),
        ("logs wbe", 1, "no program is named wbe: did you mean web?"),
        ("start -- sleep 1d", 2, "start NAME -- COMMAND"),
        ("start new -- 'sleep 1d'", 1, "remove the quotes"),
    ],
)
def test_mistake_changes_nothing(node, shell, line, status, message):
    before = node.settled()
    assert message in shell.run(line, status)
    assert node.settled() == before


def test_four_commands_import_only_click_and_the_standard_library(shell):
    for line in ("status", "status web", "stop web", "start web", "restart web.1"):
        trace = shell.run(line, 0, "-v").partition("import 'swarmd'")[2]
        packages = set(re.findall(r"(?m)^import '(\w+)", trace))
        assert packages - sys.stdlib_module_names == {"click", "swarmd"}, line
        assert packages.isdisjoint({"asyncio", "ssl"}), line


def test_other_commands_accept_short_names(node, shell):
    assert shell.run("exec web.2 echo hi") == "hi\n"
    assert re.match(r"shop_web\.2\.\w{12}@\S+ \| up", shell.run("logs web.2"))
    assert {"blog_feed", "shop_web"} < set(re.findall(r"(?m)^\w+", node.ctl("logs").stdout))
    for words, expected in (("stop w", "web"), ("rm shop_w", "shop_web"), ("logs web.2", "web.2")):
        variables = {"COMP_WORDS": f"swarmd {words}", "COMP_CWORD": "2"}
        assert shell.run("", _SWARMD_COMPLETE="bash_complete", **variables) == f"plain,{expected}\n"


def test_concurrent_restarts_all_succeed(node, shell):
    before = node.settled()
    clients = [shell.popen("restart web") for _ in range(3)]
    assert node.ctl("service", "restart", "shop_web").returncode == 0
    assert [client.communicate()[0][:18] for client in clients] == ["Restarted shop_web"] * 3
    assert len(node.settled().keys() - before.keys()) == 2


def test_rollback_does_not_undo_a_restart(node, shell):
    shell.run("restart feed")
    before = node.settled()
    assert "blog_feed has no earlier release" in shell.run("rollback feed", 1)
    assert node.settled() == before


def test_stopped_replica_keeps_its_name(shell):
    shell.run("restart feed.2")
    shell.run("stop feed.2")
    wait(lambda: "stopped" in shell.run("explain feed.2"))
    assert "blog_feed.2 is not running" in shell.run("exec feed.2 true", 1)
    shell.run("start feed.2")


def test_stop_outlives_its_client_and_a_signal_ends_it(node):
    slow = "stop_signal: SIGWINCH, stop_grace_period: 1h, depends_on"
    shell = project(node, "slow", COMPOSE.replace("depends_on", slow).replace("web:", "queue:"))
    shell.run("deploy")
    with shell.popen("stop slow_db queue") as client:
        wait(lambda: programs(node, "slow")["slow_queue"][0] == "stopped")
        client.kill()
    shell.run("restart slow_db.1")  # the slow stop holds up no other operation
    assert programs(node, "slow")["slow_db"] == ("running", 2)
    assert node.ctl("service", "signal", "KILL", "slow_queue").returncode == 0
    wait(lambda: node.ctl("status", "slow").returncode == 3, "the stop of the dependency")
    assert shell.run("rm slow").endswith("Removed slow\n")


def test_new_program_runs_as_it_was_typed(node, shell):
    before = node.settled()
    shell.run("start bot -- sh -c 'sleep 1d; :' '{{.Node.ID}} $HOME' --help", TOKEN="x")
    (pid,) = set(node.settled().values()) - set(before.values())
    process = psutil.Process(pid)
    assert process.cmdline()[3:] == ["{{.Node.ID}} $HOME", "--help"]
    assert (process.cwd(), process.uids().real) == (str(shell.directory), os.getuid())
    assert [process.environ().get(name) for name in ("PYTHONUNBUFFERED", "TOKEN")] == ["1", None]
    follow(node, Shell(node, node.root).run("start bot -- true", 1), "swarmd rm")
    assert not process.is_running()


def test_guessed_name_does_not_take_over_another_directory(node, shell):
    copy = project(node, "copy/shop")
    assert f"shop was deployed from {shell.directory}" in copy.run("deploy", 1)
    copy.run("deploy --name shop")
    assert "Nothing changed" in copy.run("deploy")
    (copy.directory / "docker-compose.yml").write_text(COMPOSE)
    assert "name the file to deploy" in copy.run("deploy", 1)


def test_renamed_directory_does_not_run_a_second_copy(node):
    first = project(node, "onebot", COMPOSE.replace("web:", "bot:"))
    first.run("deploy")
    before = node.settled()
    second = Shell(node, first.directory.rename(node.root / "twobot"))
    assert "add `--name onebot` to update it" in " ".join(second.run("deploy", 1).split())
    text = (file := second.directory / "compose.yml").read_text()
    for edited in (text.partition("  bot:")[0], f"{text}  chat: *app", text):
        file.write_text(edited)
        assert "which no longer exists" in " ".join(second.run("deploy --dry-run", 1).split())
    other = project(node, "unrelated", COMPOSE.replace("web:", "mailer:"))
    other.run("deploy --dry-run")
    second.run("deploy --name onebot")
    assert "onebot already runs these services" in " ".join(second.run("deploy", 1).split())
    project(node, "workspace", text).run("deploy --name onebot")
    assert "onebot already runs these services" in " ".join(second.run("deploy", 1).split())
    assert node.settled() == before
    second.run("rm onebot")


def test_status_without_a_manager(node, shell):
    wait(lambda: "shop_web" in json.dumps(node.report))
    with suspend([node.pid, node.worker_pid("manager")]):
        verdict, *rows = shell.run("status --check", 4).splitlines()
    assert "swarmd is not responding" in verdict
    assert ["shop_web", "running", "2/2"] in [row.split()[:3] for row in rows]


def test_first_program_starts_the_node_but_a_stopped_node_stays_stopped():
    with RealNode() as node:
        node.environment |= {
            "SWARMD_LISTEN_CONTROL_API": str(node.socket),
            "SWARMD_LISTEN_REMOTE_API": node.remote,
        }
        shell = Shell(node, node.root)
        assert "Started swarmd" in shell.run("start bot -- sleep 1d")
        shell.run("stop")
        assert "swarmd start" in shell.run("start two -- sleep 1d", 1)
        assert re.match(r"swarmd is stopped.*\n\n.*\nbot +running", shell.run("status", 3))
        screen = shell.run("status bot")
        assert re.match(r"swarmd is stopped.*partial view.*\n\n.*\nbot +running", screen)
        shell.run("status --check bot", 4)
        shell.run("stop --tasks")
        assert "state of bot is unknown" in shell.run("status bot", 4)


def test_roles_apply(node, shell):
    open_to_users(node)
    viewer = User(node, "games").grant("viewer", "--stack=shop")
    operator = User(node, "mail").grant("operator", "--stack=shop")
    assert "blog" not in viewer.output("status")
    assert viewer.output("status", "db").startswith("shop_db: running")
    assert "no program is named blog" in viewer.ctl("status", "blog").stderr
    for name in ("shop", "web", "web.1"):
        assert "requires the operator role" in viewer.ctl("stop", name).stderr
    assert operator.output("restart", "web").startswith("Restarted shop_web")
    assert "requires the deployer role" in operator.ctl("start", "x", "--", "/bin/true").stderr
    wait(lambda: re.search(r"by mail.*: restart shop_web", shell.run("explain web")))


@pytest.mark.parametrize(
    ("line", "error"),
    [
        (b"{]\n", "not a line of JSON"),
        (b'{"request": 1}\n', "not a JSON object"),
        (b'{"method": "/x", "request": {}}\n', "unknown method"),
        (b'{"method": "/docker.swarmkit.v1.Watch/Watch", "request": {}}\n', "needs gRPC"),
        (b'{"method": "/swarmd.v1.Programs/ListPrograms", "request": {"names": 1}}\n', "invalid"),
        (b"{" + b" " * MAX_MESSAGE_BYTES, "larger than 4 MiB"),
    ],
    ids=range(6),
)
def test_invalid_line_gets_an_error(node, line, error):
    with socket.socket(socket.AF_UNIX) as client, client.makefile() as answers:
        client.connect(str(node.socket))
        client.sendall(line)
        assert error in json.loads(answers.readline())["error"]
