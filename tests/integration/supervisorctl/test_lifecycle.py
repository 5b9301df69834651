"""One stop and one start, without systemd, and the order of priorities in both."""

import os
import signal
from pathlib import Path

import psutil
import pytest

from swarmd.state.stack_gates import Gate, Phase
from swarmd.state.state_dir import StateDir
from tests.support.apps.supervisor_site import SLEEP, SLOW
from tests.support.consistency.quorum import suspend
from tests.support.nodes.cluster import wait

pytestmark = pytest.mark.timeout(300)


def recording(priority, stop_seconds=0):
    trap = f"sleep {stop_seconds}; echo $SUPERVISOR_PROCESS_NAME >>DIR/stops; exit"
    script = f'trap "{trap}" TERM; while :; do sleep 0.05; done'
    return f"command=sh -c '{script}'\npriority={priority}\nstartsecs=0\n"


@pytest.fixture
def levels(site):
    """The names of programs in the order in which they start. The later ones are slow to stop."""
    site.programs(zdb=recording(1), queue=recording(2, 0.3), app=recording(3, 0.6))
    return ["zdb", "queue", "app"]


def take_stops(site):
    names = site.read("stops").split()
    (site.directory / "stops").unlink(missing_ok=True)
    return names


def start_order(site, names):
    """Return the names in the order of their forks."""
    site.wait(**dict.fromkeys(names, "RUNNING"))
    pids = {name: site.pid(name) for name in names}
    return sorted(names, key=lambda name: (psutil.Process(pids[name]).create_time(), pids[name]))


def boot(site):
    site.node.kill_all()
    Gate.find(StateDir(site.node.state_dir), "supervisor").enter(Phase.NEW)
    site.node.swarmd("start")


@pytest.mark.parametrize("request_stop", ["shutdown", signal.SIGTERM, signal.SIGINT])
def test_stop_ends_the_programs_in_reverse_order(site, levels, request_stop):
    site.record_events()
    site.deploy()
    site.settle()
    endpoint = psutil.Process(int(site.read("supervisord.pid")))
    if request_stop == "shutdown":
        assert site.ctl("shutdown") == (0, "Shut down\n")
    else:
        endpoint.send_signal(request_stop)
    endpoint.wait(60)
    assert take_stops(site) == levels[::-1]
    assert not (site.directory / "s.sock").exists()
    assert "EXITED" not in site.read("events")
    assert site.read("events").count("PROCESS_STATE_STOPPED processname:zdb") == 1
    wait(lambda: "Nothing is running" in site.shell.run("status"), "the manager")
    site.shell.run("status --check")
    assert "swarmd start supervisor" in site.shell.run("start app", 1)

    site.programs(app=f"{recording(3)}environment=V=2")
    assert "stack is stopped" in site.deploy()
    assert site.node.task_processes() == {}
    site.shell.run("start supervisor")
    assert start_order(site, levels) == levels
    assert site.environment("app")["V"] == "2"
    assert "crashed" not in site.shell.run("explain supervisor")


@pytest.mark.parametrize("request_reload", ["reload", signal.SIGHUP])
def test_reload_is_a_stop_and_a_start(site, levels, request_reload):
    site.programs(paused=SLEEP, gone=SLEEP, manual=f"{SLEEP}autostart=false")
    site.deploy()
    site.ctl("stop paused")
    site.ctl("start manual")
    site.write("gone", "")
    site.programs(new="command=/no/such/program\nstartretries=0")
    pid = site.call("getPID")
    site.ctl("reload") if request_reload == "reload" else os.kill(pid, request_reload)
    site.wait(paused="RUNNING", manual="STOPPED", new="FATAL")
    assert (take_stops(site), start_order(site, levels)) == (levels[::-1], levels)
    assert ("gone" in site.states(), site.call("getPID")) == (False, pid)


def test_stop_and_start_need_no_manager(site, levels):
    site.deploy()
    site.settle()
    old = site.pid("app")
    site.programs(new=SLEEP)
    with suspend([site.node.pid, site.node.worker_pid("manager")]):
        wait(lambda: "not available" in site.ctl("reread")[1], "the outage")
        assert site.ctl("reload") == (0, "Restarted supervisord\n")
        wait(lambda: site.pid("app") not in (0, old), "the start")
        assert (take_stops(site), start_order(site, levels)) == (levels[::-1], levels)
        assert "there was no manager" in site.ctl("maintail")[1]
    site.shell.run("stop")
    endpoint = psutil.Process(site.call("getPID"))
    assert site.ctl("shutdown") == (0, "Shut down\n")
    endpoint.wait(60)
    assert take_stops(site) == levels[::-1]
    site.node.start()
    wait(lambda: "Nothing is running" in site.shell.run("status"), "the manager")


@pytest.mark.parametrize("command", ["start supervisor", "restart supervisor", "start all"])
def test_start_succeeds_with_the_edits_since_the_stop(site, command):
    manual = f"{SLEEP}\nautostart=false\n"
    site.programs(web=SLEEP, same=SLEEP, gone=SLEEP, manual=manual)
    site.deploy()
    site.ctl("shutdown")
    wait(lambda: "Nothing is running" in site.shell.run("status"), "the stop")
    site.write("gone", "")
    site.programs(web=f"{SLEEP}\nenvironment=V=2", manual=f"{manual}environment=V=2")
    site.shell.run(command)
    site.wait(web="RUNNING", same="RUNNING")
    assert psutil.Process(site.pid("web")).environ()["V"] == "2"


def test_boot_applies_the_files_and_keeps_choices_by_name(site):
    runs = "command=sh -c 'echo $SUPERVISOR_PROCESS_NAME$V >>DIR/runs; exec sleep 1000'\n"
    manual = f"{runs}autostart=false\n"
    site.programs(web=runs, gone=runs, paused=runs, manual=manual, idle=manual)
    site.deploy()
    site.ctl("stop paused")
    site.ctl("start manual")
    (site.directory / "runs").unlink()
    site.write("gone", "")
    edited = "environment=V=2"
    site.programs(web=runs + edited, paused=runs + edited, manual=manual + edited, new=runs)
    boot(site)
    site.wait(web="RUNNING", new="RUNNING", manual="RUNNING", paused="STOPPED", idle="STOPPED")
    assert sorted(site.read("runs").split()) == ["manual2", "new", "web2"]

    site.write("typo", "nonsense")
    boot(site)
    site.wait(web="RUNNING", new="RUNNING", manual="RUNNING", paused="STOPPED")
    wait(lambda: "typo.conf:1" in site.shell.run("status"), "the warning")


@pytest.mark.parametrize("is_clean", [False, True])
def test_boot_does_not_repeat_an_interrupted_script(site, is_clean):
    runs = "command=sh -c 'echo run >>DIR/runs; exec sleep 1000'\n"
    site.programs(billing=f"{runs}autostart=false\nautorestart=false\npriority=1", web=SLEEP)
    site.deploy()
    site.ctl("start billing")
    if is_clean:
        site.node.swarmd("stop", "--tasks").check_returncode()
    boot(site)
    site.wait(web="RUNNING", billing="STOPPED")
    assert site.read("runs") == "run\n"
    site.ctl("start billing")
    assert site.read("runs") == "run\nrun\n"


@pytest.mark.parametrize("command", ["start web", "reload"])
def test_deleted_logs_return_with_their_mode(site, command):
    site.edit("[supervisord]\n", "[supervisord]\numask=027\n")
    site.programs(web=f"{SLEEP}stdout_logfile=DIR/web.log")
    site.deploy()
    site.ctl("stop web")
    info = site.call("getProcessInfo", "web")
    logs = [Path(info[f"{stream}_logfile"]) for stream in ("stdout", "stderr")]
    modes = [path.stat().st_mode & 0o777 for path in logs]
    for path in logs:
        path.unlink()
    site.ctl(command)
    site.wait(web="RUNNING")
    assert [path.stat().st_mode & 0o777 for path in logs] == modes == [0o640, 0o600]


@pytest.mark.parametrize(("daemon", "own", "mode"), [("077", "002", 0o600), ("022", "077", 0o644)])
def test_deleted_logs_return_with_their_mode_after_a_crash(site, daemon, own, mode):
    site.edit("[supervisord]\n", f"[supervisord]\numask={daemon}\n")
    command = "command=sh -c 'echo up; echo up >&2; exec sleep 1000'"
    site.programs(web=f"{command}\numask={own}\nstdout_logfile=DIR/web.log")
    site.deploy()
    for _ in range(2):
        site.wait(web="RUNNING")
        info = site.call("getProcessInfo", "web")
        logs = [Path(info[f"{stream}_logfile"]) for stream in ("stdout", "stderr")]
        for path in logs:
            path.unlink()
        os.kill(info["pid"], signal.SIGKILL)
        for path in logs:
            wait(lambda path=path: path.exists() and path.read_text(), "the next process's output")
        assert [path.stat().st_mode & 0o777 for path in logs] == [mode, 0o600]


def test_boot_starts_the_programs_of_an_unfinished_restart(site):
    script = site.directory / "run.sh"
    script.write_text("#!/bin/sh\nexec sleep 1000\n")
    script.chmod(0o755)
    site.programs(web=SLEEP, worker=SLOW, script=f"command={script}", paused=SLEEP)
    site.deploy()
    script.chmod(0o644)
    assert "not executable" in site.ctl("restart script")[1]
    script.chmod(0o755)
    site.ctl("stop paused")
    with site.popen("restart web worker") as client:
        wait((site.directory / "stopping").exists, "the stop")
        client.kill()
    (site.directory / "go").touch()
    site.wait(worker="STOPPED")
    record = StateDir(site.node.state_dir).stack_units / "supervisor.stops-v1"
    wait(lambda: record.exists() and len(record.read_text().split()) == 3, "the record")
    boot(site)
    site.wait(web="RUNNING", worker="RUNNING", script="RUNNING", paused="STOPPED")
    wait(lambda: not record.exists(), "the record's removal")


def test_boot_undoes_stop_all(site):
    site.programs(web=SLEEP, paused=SLEEP)
    site.deploy()
    site.ctl("stop paused")
    site.ctl("stop all")
    boot(site)
    site.wait(web="RUNNING", paused="STOPPED")


def test_boot_keeps_a_rollback_until_the_files_change(site):
    for version in (1, 2):
        site.programs(web=f"{SLEEP}environment=V={version}")
        site.deploy()
    site.shell.run("rollback supervisor")
    boot(site)
    site.wait(web="RUNNING")
    assert site.environment("web")["V"] == "1"
    wait(lambda: "rollback" in site.shell.run("status"), "the warning")

    site.programs(web=f"{SLEEP}environment=V=3")
    boot(site)
    site.wait(web="RUNNING")
    assert site.environment("web")["V"] == "3"


@pytest.mark.parametrize("edit", ["chmod", "deletion", "other program"])
def test_boot_after_a_rollback_applies_only_the_other_edits(site, edit):
    site.programs(web=f"{SLEEP}environment=V=1", old=SLEEP)
    site.deploy()
    site.programs(web=f"{SLEEP}environment=V=2", old=SLEEP, new=SLEEP)
    site.deploy()
    assert "restored the settings of" in site.shell.run("rollback supervisor")
    (file,) = site.directory.glob("*/old.conf")
    if edit == "chmod":
        file.with_name("web.conf").chmod(0o640)
    elif edit == "deletion":
        file.unlink()
    else:
        file.write_text(f"[program:old]\n{SLEEP}environment=V=3")
    for _ in range(2):  # The first boot may add a revision.
        boot(site)
        site.wait(web="RUNNING", **({} if edit == "deletion" else {"old": "RUNNING"}))
        assert site.environment("web")["V"] == "1"
        listing = site.shell.run("status")
        assert ("_old" in listing, "\nsupervisor_new" in listing) == (edit != "deletion", False)
    assert edit != "other program" or site.environment("old")["V"] == "3"


def test_exit_with_0_during_startsecs_is_a_problem(site):
    site.programs(web=SLEEP)
    site.deploy()
    site.programs(early="command=true")
    site.ctl("update")
    site.wait(early="FATAL")
    assert "startsecs" in site.shell.run("status --check", 4)


def test_replacing_the_endpoint_stops_no_program(site):
    site.programs(web=SLEEP)
    site.deploy()
    pids = site.pid("web"), site.call("getPID")
    site.shell.run("restart supervisor_endpoint")
    assert site.pid("web") == pids[0]
    assert site.call("getPID") != pids[1]


@pytest.mark.parametrize("fault", ["stopped", "broken"])
def test_order_holds_without_a_middle_program(site, levels, fault):
    site.deploy()
    assert start_order(site, levels) == levels
    assert "depends-on" not in str(site.node.tasks())
    site.ctl("stop queue")
    if fault == "broken":
        site.programs(queue="command=/no/such/program\npriority=2")
        site.ctl("update")
    take_stops(site)
    site.shell.run("restart zdb app")
    assert (take_stops(site), start_order(site, ["zdb", "app"])) == (["zdb", "app"],) * 2
    site.shell.run("stop supervisor")
    assert take_stops(site) == ["app", "zdb"]
    site.shell.run("start supervisor", int(fault == "broken"))
    assert start_order(site, ["zdb", "app"]) == ["zdb", "app"]
    site.shell.run("stop --tasks")
    assert [name for name in take_stops(site) if name != "queue"] == ["app", "zdb"]


def test_restart_outlasts_a_manager_that_hangs_after_its_stop(site):
    site.programs(slow=SLOW, web=SLEEP)
    site.deploy()
    with site.popen("restart all") as client:
        wait((site.directory / "stopping").exists, "the stop")
        with suspend([site.node.pid, site.node.worker_pid("manager")]):
            (site.directory / "go").touch()
            site.wait(slow="STOPPED", web="STOPPED")  # only the node knows this
        assert "ERROR" not in client.stdout.read()
    assert site.states() == {"slow": "RUNNING", "web": "RUNNING"}


def test_removal_is_not_undone_by_the_endpoint(site):
    """The listener keeps the endpoint alive after its gate has been removed."""
    site.programs(app=SLEEP)
    listener = "command=sh -c 'trap \"\" TERM; exec sleep 1d'\nevents=TICK_60\nstopwaitsecs=2"
    site.write("slow", f"[eventlistener:slow]\n{listener}")
    site.deploy()
    site.shell.run("rm supervisor")
    assert "supervisor_app" not in site.shell.run("status", None)
