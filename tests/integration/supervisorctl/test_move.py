"""Replace a running supervisord with one command, and go back."""

import socket
from subprocess import PIPE, STDOUT

import psutil
import pytest

from swarmd.api.protos.deployments_pb2 import ListDeploymentsRequest
from swarmd.ctl.client.connection import connect
from swarmd.ctl.settings import Settings
from swarmd.state.mirror import read_report
from swarmd.state.state_dir import StateDir
from tests.support.apps.supervisor_site import MAIN, SLEEP, SLOW, Site
from tests.support.consistency.quorum import manager_cluster, skip_reason
from tests.support.host.ports import free_port
from tests.support.nodes.cluster import RealNode, wait
from tests.support.nodes.shell import Shell
from tests.support.paths import ROOT

pytestmark = pytest.mark.timeout(300)
PAIR = f"{SLEEP}numprocs=2\nprocess_name=%(program_name)s%(process_num)d\n"
ONLY_UNDER_SUPERVISORD = "command=sh -c '[ -z \"$SWARMD_TASK_ID\" ] && exec sleep 1000'"
BACK = "rollback --to supervisord supervisor"


def test_states_and_variables_move_with_the_programs(site):
    site.edit("[include]", f"[inet_http_server]\nport=127.0.0.1:{free_port()}\n[include]")
    site.programs(
        web=f'{SLEEP}environment=DATA="%(ENV_HOME)s/data",KEY="%(ENV_KEY)s"',
        paused=f"{SLEEP}priority=1",
        half=PAIR,
        manual=f"{PAIR}autostart=false",
        broken="command=false\nstartretries=0",
    )
    site.write("php", f"[fcgi-program:php]\n{SLEEP}socket=tcp://127.0.0.1:{free_port()}")
    site.start_supervisord(HOME="/old", KEY="{{a}} $b", REGION="eu")
    site.settle()
    site.ctl("stop paused half:half0")
    site.ctl("start manual:manual1")
    states, old, variables = site.states(), site.pid("web"), site.environment("web")
    assert "Would stop supervisord" in site.deploy("--dry-run")
    assert site.pid("web") == old

    assert "Replaced supervisord" in site.deploy(HOME="/new", KEY="other").splitlines()[-1]
    site.wait(**states)
    assert site.is_swarmd()
    assert not psutil.pid_exists(old)
    names = ("DATA", "KEY", "REGION", "PATH", "SUPERVISOR_")
    expected = {name: value for name, value in variables.items() if name.startswith(names)}
    assert expected.items() <= site.environment("web").items()
    assert site.ctl("reread") == (0, "No config updates to processes\n")

    site.write("broken", "")
    pids = site.pid("web"), site.call("getPID")
    site.deploy("--prune", HOME="/third", KEY="third", PATH="/usr/bin")
    assert (site.pid("web"), site.call("getPID")) == pids
    assert site.states() | {"broken": "FATAL"} == states

    site.shell.run(BACK)
    site.wait(web="RUNNING")
    assert not site.is_swarmd()
    assert expected.items() <= site.environment("web").items()
    assert site.node.task_processes() == {}
    assert site.node.ctl("secret", "ls", "-q").stdout == ""


def test_checks_report_every_problem_and_change_nothing(site):
    site.programs(web=SLEEP)
    site.start_supervisord()
    site.settle()
    old = site.pid("web")
    site.programs(
        a=f"{SLEEP}user=no-such-user",
        b="command=no-such-program",
        c=f"{SLEEP}directory=DIR/gone",
        d=f"{SLEEP}stdout_logfile=DIR/absent/d.log",
        e=f"{SLEEP}stdout_logfile=DIR/conf.d",
    )
    for flags in ("--dry-run", ""):
        output = site.deploy(flags, 1)
        for text in ("no user no-such-user", "run no-such-program", "/gone:", "d.log:", "regular"):
            assert text in output
    site.programs(**dict.fromkeys("abcde", SLEEP))
    site.write("listener", "[eventlistener:l]\ncommand=no-such-listener\nevents=TICK_5")
    with socket.create_server(("127.0.0.1", 0)) as other:
        address = f"127.0.0.1:{other.getsockname()[1]}"
        site.edit("[include]", f"[inet_http_server]\nport={address}\n[include]")
        output = site.deploy(status=1)
    assert f"cannot listen on {address}: Address already in use" in output
    assert "cannot run no-such-listener" in output
    assert site.pid("web") == old
    assert not (site.directory / "absent").exists()
    assert site.node.tasks() == []


@pytest.mark.parametrize(("web", "moves"), [(SLEEP, True), (ONLY_UNDER_SUPERVISORD, False)])
def test_one_side_runs_after_the_client_is_killed(site, web, moves):
    site.programs(web=web, slow=SLOW)
    site.start_supervisord()
    site.settle()
    with site.shell.popen("deploy supervisord.conf") as client:
        wait((site.directory / "stopping").exists, "the stop")
        for process in (*psutil.Process(client.pid).children(recursive=True), client):
            process.kill()
    (site.directory / "go").touch()
    site.deploy("--dry-run")  # waits for the move
    site.wait(web="RUNNING", slow="RUNNING")
    assert site.is_swarmd() == moves == bool(site.node.task_processes())


@pytest.mark.parametrize(("verb", "state"), [("restart", "RUNNING"), ("stop", "STOPPED")])
def test_command_in_progress_decides_the_state_of_its_program(site, verb, state):
    site.programs(web=SLEEP, slow=SLOW)
    site.start_supervisord()
    site.settle()
    with site.popen(f"{verb} slow"):
        wait((site.directory / "stopping").exists, "the stop")
        with site.shell.popen("deploy supervisord.conf", stdout=PIPE, stderr=STDOUT) as client:
            next(line for line in client.stdout if line.startswith(("Waiting", "Stopping")))
            (site.directory / "go").touch()
            assert "Replaced supervisord" in client.stdout.read()
    site.wait(web="RUNNING", slow=state)


@pytest.mark.parametrize("code", [0, 1])
def test_old_supervisord_runs_again_after_a_failure(site, code):
    site.programs(web=ONLY_UNDER_SUPERVISORD.replace("1000", f"1000; exit {code}"), worker=SLEEP)
    site.start_supervisord()
    site.settle()
    output = site.deploy(status=1)
    assert output.endswith("The move failed, so supervisord runs the programs again\n")
    site.wait(web="RUNNING", worker="RUNNING")
    assert site.node.task_processes() == {}


@pytest.mark.parametrize(("flags", "seconds"), [("", 122), ("--timeout=90", 90)])
async def test_programs_get_two_minutes_plus_the_longest_startsecs(site, flags, seconds):
    site.programs(web=f"{SLEEP}startsecs=2", worker=f"{SLEEP}startsecs=1")
    site.start_supervisord()
    site.settle()
    site.deploy(flags)
    async with connect(Settings(str(site.node.socket))) as control:
        response = await control.deployments.ListDeployments(ListDeploymentsRequest())
    assert [deployment.timeout_seconds for deployment in response.deployments] == [seconds]


def test_swarmd_keeps_running_if_supervisord_cannot_return(site):
    site.programs(web=SLEEP, paused=SLEEP, manual=f"{SLEEP}autostart=false")
    site.start_supervisord()
    site.settle()
    site.deploy()
    site.ctl("stop paused")
    site.edit("[include]", "[rpcinterface:x]\nsupervisor.rpcinterface_factory=gone:x\n[include]")
    assert "swarmd runs the programs again" in site.shell.run(BACK, 1)
    site.wait(web="RUNNING", paused="STOPPED", manual="STOPPED")
    assert site.is_swarmd()


def test_supervisord_that_runs_the_node_is_refused():
    with RealNode() as node:
        site = Site(node)
        site.programs(swarmd=f"command={' '.join(node.argv())}", web=SLEEP)
        site.start_supervisord(PYTHONPATH=str(ROOT))
        node.wait_ready()
        assert "1. Delete swarmd's program section" in site.deploy(status=1)
        site.wait(swarmd="RUNNING", web="RUNNING")


def test_failing_program_moves_without_a_control_socket(site):
    site.file.write_text(MAIN[MAIN.index("[supervisord]") :])
    site.programs(web=SLEEP, broken="command=false\nstartretries=0")
    site.start_supervisord()
    wait(lambda: "success: web" in site.read("supervisord.log"), "the start")
    assert "Replaced supervisord" in site.deploy()
    site.shell.run("status web")


@pytest.mark.skipif(bool(skip_reason()), reason=skip_reason() or "")
@pytest.mark.parametrize(("flags", "has_supervisord"), [("", False), ("--name shop", True)])
def test_stack_of_a_removed_server_is_deployed_on_another(flags, has_supervisord):
    with manager_cluster(2, lambda _: RealNode("--hostname=web")) as managers:
        new, old = managers.nodes
        site, old_id = Site(old), read_report(StateDir(old.state_dir))["node_id"]
        exits_once = "command=sh -c '[ -e DIR/ran ] && exec sleep 1000; touch DIR/ran'"
        site.programs(web=f"{exits_once}\nautorestart=true", idle=SLEEP)
        site.deploy(flags)
        site.shell = Shell(new, site.directory)
        assert "belongs to web" in site.deploy(flags, status=1)

        assert new.ctl("node", "demote", old_id).returncode == 0
        wait(lambda: old.report.get("role") == "worker", "the demotion")
        old.kill_all()
        assert new.ctl("node", "rm", "--force", old_id).returncode == 0
        reason = "the removed server web; to run it on another one, repeat its `swarmd deploy`"
        wait(lambda: reason in " ".join(site.shell.run("status", None).split()), "the explanation")
        site.node = new
        if has_supervisord:
            site.start_supervisord()
            site.settle()
            site.ctl("stop idle")

        site.deploy(flags)
        site.wait(web="RUNNING", idle="STOPPED" if has_supervisord else "RUNNING")
        assert site.is_swarmd()
        assert site.ctl("restart web")[0] == 0
        site.shell.run("status --check")
