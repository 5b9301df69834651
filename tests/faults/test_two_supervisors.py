"""A start or stop through one supervisor leaves alone the node of another."""

import json
import os
import signal
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor

import psutil
import pytest

from swarmd.errors import ExitStatus
from swarmd.state.supervisords import find_pid
from tests.support.host.ports import free_port
from tests.support.nodes.cluster import wait
from tests.support.versions.start_methods import (
    AnyStart,
    copies,
    start_program,
    start_under_supervisord,
    wait_replaced,
)

pytestmark = [pytest.mark.faults, pytest.mark.timeout(180)]
SERVERS = {
    "password": "[unix_http_server]\nfile={root}/sv.sock\nusername=admin\npassword=secret\n",
    "tcp": "[inet_http_server]\nport=127.0.0.1:PORT\n",
    "none": "",
}


@pytest.fixture
def host():
    with AnyStart() as node:
        yield node


def supervisorctl(host, *arguments):
    conf = host.root / "plain/sv.conf"
    command = [sys.executable, "-m", "supervisor.supervisorctl", "-c", str(conf), *arguments]
    return host._run_command(command).stdout


def boot_finding(host):
    findings = json.loads(host.swarmd("doctor", "--json").stdout)
    return next(finding for finding in findings if finding["check"] == "boot")


def hold_next_node(host):
    """Make the node of swarmd's own supervisord wait for a file. Return two marker files."""
    waiting, release, script = (
        host.root / name for name in ("waiting", "go", "current/bin/swarmd")
    )
    first, _, rest = script.read_text().partition("\n")
    hold = f"""
import os, time
if os.environ.get("SUPERVISOR_SERVER_URL", "").startswith("unix://{host.state_dir}"):
    open("{waiting}", "w").close()
    while not os.path.exists("{release}"):
        time.sleep(0.02)
"""
    script.write_text(first + hold + rest)
    return waiting, release


@pytest.mark.parametrize(
    ("loser", "winner"), [("unit", "ready"), ("unit", "starting"), ("start", "ready")]
)
def test_loser_stops_only_its_own_supervisord(host, loser, winner):
    waiting, release = hold_next_node(host)
    with ThreadPoolExecutor() as pool:
        if loser == "unit":
            losing = pool.submit(host.systemctl, "start")
        else:
            losing = pool.submit(
                lambda: host.swarmd("start", f"--config={host.settings}").returncode
            )
        try:
            wait(waiting.exists, "the loser's node")
            if winner == "ready":
                host.begin("supervisord")
            else:  # It has the lock, and is not ready when the other node gives up.
                host._spawn(host.argv("run", f"--config={host.settings}"))
                wait(lambda: host.pid, "the lock")
                os.kill(host.pid, signal.SIGSTOP)
            pid = host.pid
        finally:
            release.touch()
        status = losing.result(60)
    assert status == (ExitStatus.CANNOT_BOOT if loser == "unit" else ExitStatus.FAILED)
    os.kill(pid, signal.SIGCONT)
    wait(lambda: not find_pid(host.state_dir), "the end of the loser's supervisord")
    host.wait_ready()
    start_program(host, "bot")
    assert host.pid == pid


def test_doctor_names_the_section_that_has_lost(host):
    host.begin("unit")
    node, pid = host.pid, start_program(host, "bot")
    assert boot_finding(host)["severity"] == "ok"
    assert "`systemctl disable swarmd`" in host.succeed("supervisord-config").stderr
    start_under_supervisord(host)
    wait(lambda: "EXITED" in supervisorctl(host, "status"), "the loser's exit")
    assert (host.pid, copies(host, "bot")) == (node, {pid})

    section = f"delete [program:swarmd] in {host.root}/plain/swarmd.conf"
    assert section in boot_finding(host)["fix"]
    assert "systemctl disable swarmd" in boot_finding(host)["fix"]
    removal = [*host.argv("unit")[:2], "leave", f"--state-dir={host.state_dir}"]
    assert section in host._run_command(removal).stderr
    assert section in host.succeed("leave", "--force").stdout
    (host.root / "plain/swarmd.conf").unlink()
    assert boot_finding(host)["severity"] == "ok"


@pytest.mark.parametrize("method", ["supervisord", "run"])
def test_stop_of_the_unit_leaves_the_node_that_has_moved(host, method):
    host.begin("unit")
    pid = start_program(host, "bot")
    host.end()
    host.begin(method)
    node = host.pid
    assert host.systemctl("stop") == 0, host.journal
    assert host.pid == node
    wait_replaced(host, "bot", [pid])


def test_shutdown_of_the_host_stops_the_tasks(host):
    host.environment["PATH"] = host._unit_path
    host.begin("supervisord")
    pid = start_program(host, "bot")
    supervisorctl(host, "restart", "swarmd")
    host.wait_ready()
    assert copies(host, "bot") == {pid}
    (host.root / "system-state").write_text("stopping")
    supervisorctl(host, "stop", "swarmd")
    assert not copies(host, "bot")


@pytest.mark.parametrize("server", SERVERS)
def test_start_refuses_to_replace_a_supervisord_that_it_cannot_control(host, server):
    host.begin("unit")
    start_program(host, "bot")  # It keeps the unit's supervisord running.
    host.end()
    start_under_supervisord(host, server=SERVERS[server].replace("PORT", str(free_port())))
    node = host.pid
    supervisord = psutil.Process(node).parent()
    assert "`supervisorctl restart swarmd`" in host.swarmd("restart").stderr
    assert "already running" in host.succeed("start").stdout
    assert host.pid == node
    host.succeed("stop")
    assert "`supervisorctl start swarmd`" in host.swarmd("start").stderr
    assert not host.is_locked()
    (host.root / "plain/swarmd.conf").unlink()
    host.succeed("start")
    assert supervisord.is_running()


def test_start_returns_to_the_operators_supervisord_after_a_foreground_run(host):
    host.begin("supervisord")
    host.end()
    host._spawn([host.argv()[0], "run", f"-d{host.state_dir}"])
    host.wait_ready()
    host.succeed("stop")
    assert "warning" not in host.succeed("start").stderr.lower()
    assert supervisorctl(host, "pid", "swarmd") == f"{host.pid}\n"


# The node waits until `swarmd start` has had the answer to its own request for a start.
HOLD_UNTIL_ASKED = """
import os, time
from swarmd.cli import lifecycle
while "SUPERVISOR_ENABLED" in os.environ and not os.path.exists("{release}"):
    time.sleep(0.02)
wait_ready = lifecycle.wait_ready
lifecycle.wait_ready = lambda *a, **k: open("{release}", "w").close() or wait_ready(*a, **k)
"""


def test_start_waits_for_the_node_that_the_operators_supervisord_has_spawned(host):
    host.begin("supervisord")
    host.end()
    script, release = host.root / "current/bin/swarmd", host.root / "go"
    first, _, rest = script.read_text().partition("\n")
    script.write_text(first + HOLD_UNTIL_ASKED.format(release=release) + rest)
    supervisorctl(host, "start", "swarmd")
    host.succeed("start")
    assert supervisorctl(host, "pid", "swarmd") == f"{host.pid}\n"


def test_run_and_the_section_have_the_saved_options(host):
    host.succeed("start", f"--config={host.settings}", "--hostname=saved", "--label=from=saved")
    host.succeed("stop", "--tasks")
    section = host.succeed("supervisord-config", "--hostname=flag")
    assert "using saved options: --config, --label\n" in section.stderr
    assert 'SWARMD_HOSTNAME="flag",SWARMD_LABEL="from=saved"' in section.stdout

    host.environment["SWARMD_LABEL"] = "from=variable"
    for command in (["run"], []):  # `run` is the default command.
        host._spawn([host.argv()[0], *command, f"-d{host.state_dir}", "--log-format=json"])
        host.wait_ready()
        options = host.report["options"]
        assert (options["listen_remote_api"], options["hostname"]) == (host.remote, "saved")
        assert (options["label"], options["log_format"]) == (["from=variable"], "json")
        assert "--config, --hostname" in host.log
        host.succeed("stop", "--tasks")
        host.clear_log()

    host.begin("library")
    assert host.report["options"]["hostname"] != "saved"
    assert not host.report["options"]["label"]


def test_saved_options_can_be_cleared_under_the_operators_supervisord(host):
    host.begin("supervisord")
    host.end()
    conf = host.state_dir / "supervisord.conf"
    conf.write_text('[program:swarmd]\nenvironment=SWARMD_HOSTNAME="saved"\n')
    host.succeed("start")
    assert host.report["options"]["hostname"] == "saved"
    host.end()
    host.succeed("start", "--forget-options")
    assert host.report["options"]["hostname"] != "saved"


FORKING_PROGRAM = """
import asyncio, os, sys
from swarmd import Node, NodeConfig

async def main(state, control, remote):
    config = NodeConfig(
        state_dir=state, listen_control_api=control, listen_remote_api=remote, networks="off"
    )
    for _ in range(2):
        node = Node(config)
        await node.start()
        await node.wait_ready()
        if not os.fork():  # It outlives the node, as the worker of a process pool does.
            os.read(0, 1)
            os._exit(0)
        if sys.argv[4] == "kill":
            os._exit(0)
        await node.stop()

asyncio.run(main(*sys.argv[1:4]))
"""


@pytest.mark.parametrize("end", ["stop", "kill"])
def test_forks_of_an_embedding_program_keep_nothing_of_the_node(host, end):
    arguments = [host.state_dir, host.socket, host.remote, end]
    command = [sys.executable, "-c", FORKING_PROGRAM, *arguments]
    with subprocess.Popen(command, env=host.environment, stdin=subprocess.PIPE) as program:
        assert program.wait(90) == 0
        wait(lambda: not host.is_locked(), "the release of the lock")
        host.begin("run")
        assert "Engine API is unavailable" not in host.log
