"""The endpoint during slow stops, outages and boots, and beside swarmd's own commands."""

import os
import signal
from pathlib import Path
from pwd import getpwuid

import psutil
import pytest

from tests.support.apps.supervisor_site import PASSWORD, SLEEP
from tests.support.consistency.quorum import suspend
from tests.support.nodes.cluster import wait

pytestmark = pytest.mark.timeout(300)
NEEDS_FILE = "command=sh -c 'echo run >>DIR/runs; [ -e DIR/ok ] && exec sleep 1000'\nstartretries=1"


def test_slow_stop_delays_no_other_group(site):
    slow = "command=sh -c 'trap \"\" TERM; exec sleep 1000'\nstopwaitsecs=3600\npriority=5\n"
    site.programs(slow=slow, web=SLEEP, db=f"{SLEEP}priority=1")
    site.deploy()
    site.programs(slow=f"{slow}environment=V=2", web=f"{SLEEP}environment=V=2")
    with site.popen("update slow") as update:
        try:
            site.wait(slow="STOPPING")
            assert site.ctl("update web") == (0, "web: stopped\nweb: updated process group\n")
            assert site.ctl("restart db web")[0] == 0
        finally:
            assert site.ctl("signal KILL slow") == (0, "slow: signalled\n")
        assert update.stdout.read() == "slow: stopped\nslow: updated process group\n"
    site.wait(slow="RUNNING", web="RUNNING")
    assert site.environment("slow")["V"] == site.environment("web")["V"] == "2"


def test_priorities_can_be_swapped(site):
    site.programs(a=f"{SLEEP}priority=1", b=f"{SLEEP}priority=2", c=f"{SLEEP}priority=3")
    site.deploy()
    pids = site.pid("b"), site.pid("c")
    site.programs(a=f"{SLEEP}priority=4")
    assert site.ctl("update") == (0, "a: stopped\na: updated process group\n")
    site.wait(a="RUNNING")
    assert (site.pid("b"), site.pid("c")) == pids
    assert "Would update" not in site.deploy("--dry-run")


def test_fatal_program_recovers_unless_it_is_stopped(site):
    site.record_events()
    site.deploy()
    site.programs(app=NEEDS_FILE, held=NEEDS_FILE.replace("runs", "other"))
    site.ctl("update")
    wait(lambda: site.read("runs").count("run") > 3, "more starts than startretries")
    site.wait(app="FATAL", held="FATAL")
    site.ctl("stop held:*")
    assert "stopped" in site.shell.run("status held", None).splitlines()[0]
    (site.directory / "ok").touch()
    site.wait(app="RUNNING", held="FATAL")
    events = [line.split()[0].split("_")[2] for line in site.events() if "processname:app" in line]
    assert events == [*["STARTING", "BACKOFF"] * 2, "FATAL", "STARTING", "RUNNING"]
    assert site.ctl("start held") == (0, "held: started\n")


def test_swarmd_commands_are_seen_as_no_crash(site):
    site.record_events()
    site.programs(web=f"{SLEEP}numprocs=2\nprocess_name=w%(process_num)d")
    site.deploy()
    site.shell.run("restart web")
    site.shell.run("restart web.1")
    site.shell.run("stop web")
    site.wait(w0="STOPPED", w1="STOPPED")
    assert site.ctl("reread") == (0, "No config updates to processes\n")
    assert site.ctl("start web:w1") == (0, "web:w1: started\n")
    events = [line.split()[0].split("_")[2] for line in site.events() if "name:w0" in line]
    assert events == ["STARTING", "RUNNING", "STOPPING", "STOPPED"] * 3
    site.shell.run("rm supervisor")
    assert not (site.directory / "s.sock").exists()
    assert site.node.task_processes() == {}


def test_endpoint_does_not_count_as_a_program(site):
    site.programs(web=SLEEP, db=SLEEP)
    site.deploy()
    assert site.shell.run("status").startswith("No problems: 2 programs running\n")
    site.ctl("stop all")
    assert site.shell.run("status").startswith("Nothing is running: 2 programs stopped\n")
    site.shell.run("status supervisor", 3)
    site.shell.run("status supervisor_endpoint")
    site.shell.run("stop supervisor_endpoint")
    site.shell.run("status supervisor_endpoint", 3)


def test_programs_are_listed_while_the_manager_hangs(site):
    site.record_events()
    site.programs(web=SLEEP, job=f"{SLEEP}autorestart=false", manual=f"{SLEEP}autostart=false")
    site.deploy()
    site.settle()
    old = site.pid("web")
    with suspend([site.node.pid, site.node.worker_pid("manager")]):
        for pid in (old, site.pid("job")):
            os.kill(pid, signal.SIGKILL)
        wait(lambda: site.pid("web") not in (0, old), "a local restart")
        site.wait(web="RUNNING", job="EXITED", manual="STOPPED")
        status, output = site.ctl("stop web")
    assert status == 1
    assert "manager is not available" in output
    wait(lambda: site.ctl("start manual")[0] == 0, "the manager")
    assert sum("expected:0" in line for line in site.events()) == 2


def test_programs_are_listed_while_the_node_is_stopped(site):
    site.programs(web=SLEEP, job=SLEEP)
    site.deploy()
    site.settle()
    site.shell.run("stop")
    os.kill(site.pid("job"), signal.SIGKILL)
    site.wait(web="RUNNING", job="EXITED")
    assert site.ctl("restart all")[0] != 0
    site.node.start()
    site.wait(web="RUNNING", job="RUNNING")


@pytest.mark.parametrize("has_manager", [True, False])
def test_endpoint_returns_after_a_boot(site, has_manager):
    if not has_manager:  # only a manager has secrets
        site.edit(f"username=ops\npassword={PASSWORD}\n", "")
    site.record_events()
    site.programs(web=SLEEP, paused=SLEEP, manual=f"{SLEEP}autostart=false")
    site.deploy()
    site.ctl("stop paused")
    site.node.kill_all()
    if not has_manager:
        for path in (site.node.state_dir / "store").glob("swarm.db*"):
            path.write_bytes(b"damaged" * 1000)
    site.node.swarmd("start")
    site.wait(web="RUNNING", paused="STOPPED", manual="STOPPED", recorder="RUNNING")
    assert psutil.Process(site.pid("web")).name() == "sleep"


def test_killed_endpoint_returns_although_a_file_is_invalid(site):
    site.record_events()
    site.programs(web=SLEEP)
    site.deploy()
    site.settle()
    web, listener = site.pid("web"), psutil.Process(site.pid("recorder"))
    site.write("typo", "[program:x]\nnonsense")
    for command in ("update", "reload"):
        status, output = site.ctl(command)
        assert status != 0
        assert "typo.conf:2" in output
    os.kill(site.call("getPID"), signal.SIGKILL)
    wait(lambda: site.states() == {"web": "RUNNING"}, "the next endpoint")
    wait(lambda: not listener.is_running(), "the end of the old listener")
    assert "event listeners are not running" in site.ctl("maintail")[1]
    site.write("typo", "")
    assert site.ctl("update") == (0, "recorder: added process group\n")
    assert site.pid("web") == web


def test_daemon_of_a_start_script_keeps_running(site):
    script = "command=sh -c 'setsid sh -c \"while sleep 0.1; do echo >>DIR/beats; done\" &'"
    site.programs(legacy=f"{script}\nautorestart=false\nstartsecs=0")
    site.deploy()
    wait(lambda: len(site.read("beats")) > 25, "the daemon's work")
    assert site.ctl("stop legacy") == (0, "legacy: stopped\n")


def test_logs_keep_their_mode_and_can_be_followed(site):
    site.edit("childlogdir=%(here)s\n", "")
    loop = "command=sh -c 'while sleep 0.05; do seq 50; done'"
    site.programs(web=f"{loop}\nstdout_logfile_maxbytes=1KB\nstdout_logfile_backups=2")
    assert "warning" not in site.deploy().lower()
    path = Path(site.call("getProcessInfo", "web")["stdout_logfile"])
    wait(Path(f"{path}.2").exists, "two rotations")
    with site.popen("tail -f web") as tail:
        assert "50\n" in tail.stdout
        tail.kill()
    site.ctl("stop web")
    assert {file.stat().st_mode & 0o777 for file in path.parent.glob("web*")} == {0o600}
    site.ctl("remove web")
    assert list(path.parent.glob("web*")) == []


def test_update_is_a_release_that_can_be_rolled_back(site):
    site.programs(web=f"{SLEEP}environment=V=1")
    site.deploy()
    site.programs(web=f"{SLEEP}environment=V=2")
    site.ctl("update")
    site.wait(web="RUNNING")
    assert site.environment("web")["V"] == "2"
    site.shell.run("rollback supervisor")
    assert site.environment("web")["V"] == "1"
    assert site.ctl("reread") == (0, "web: changed\n")
    site.ctl("stop web")
    assert site.ctl("remove web") == (0, "web: removed process group\n")
    wait(lambda: "web" not in site.node.ctl("service", "ls").stdout, "the removal")


def test_rollback_undoes_every_group_of_the_last_update(site):
    def update(version, **others):
        site.programs(**dict.fromkeys(("web", "mail"), f"{SLEEP}environment=V={version}"), **others)
        site.ctl("update")
        site.wait(**dict.fromkeys(("web", "mail", *others), "RUNNING"))

    site.programs(web=SLEEP, old=SLEEP)
    site.deploy()
    update(1)
    site.write("old", "")
    update(2, new=SLEEP)
    site.shell.run("rollback supervisor")
    site.wait(web="RUNNING", mail="RUNNING", old="RUNNING")
    assert site.states().keys() == {"web", "mail", "old"}
    assert [site.environment(name)["V"] for name in ("web", "mail")] == ["1", "1"]


def test_rollback_is_not_misled_by_a_broken_program(site):
    site.programs(web=SLEEP)
    site.deploy()
    site.programs(broken="command=false")
    site.ctl("update")
    site.wait(broken="FATAL")
    for version in (1, 2):
        site.programs(web=f"{SLEEP}environment=V={version}")
        site.ctl("update")
        site.wait(web="RUNNING")
    site.shell.run("rollback supervisor", None)
    site.wait(web="RUNNING")
    assert site.environment("web").get("V") == "1"


@pytest.mark.parametrize("command", ["restart supervisor", "restart all", "rollback supervisor"])
def test_finished_scripts_do_not_run_again(site, command):
    def script(code):
        run = f"command=sh -c 'echo {code} >>DIR/runs; exit {code}'"
        return f"{run}\nautorestart=false\nstartsecs=0\nautostart={not code}\n"

    site.programs(web=SLEEP, done=script(0), failed=script(3))
    site.deploy()
    site.programs(done=f"{script(0)}priority=5")
    site.deploy()
    site.ctl("start failed")
    site.wait(done="EXITED", failed="EXITED")
    site.shell.run(command)
    assert site.read("runs").split() == ["0", "3"]


def test_rollback_undoes_a_change_of_numprocs(site):
    pool = f"{SLEEP}process_name=%(process_num)s\nnumprocs="
    site.programs(web=SLEEP, pool=f"{pool}2")
    site.deploy()
    site.programs(web=f"{SLEEP}environment=V=2")
    site.ctl("update")
    site.wait(web="RUNNING")
    site.programs(pool=f"{pool}3")
    site.ctl("update")
    site.shell.run("rollback supervisor")
    assert site.environment("web")["V"] == "2"
    wait(lambda: len(site.states()) == 3, "two processes in the pool")


def test_deployment_does_not_run_a_regrouped_program_twice(site):
    site.programs(web=SLEEP)
    site.deploy()
    site.write("group", "[group:site]\nprograms=web\n")
    assert "the files no longer define" in site.deploy(status=1)
    site.deploy("--prune")
    wait(lambda: len(site.states()) == 1, "a single copy")


@pytest.mark.parametrize("change", ["edit", "removal"])
def test_rollback_does_not_start_a_program_without_autostart(site, change):
    script = "command=sh -c 'echo {} >>DIR/runs'\nautorestart=false\nstartsecs=0\nautostart=false"
    site.programs(web=SLEEP, once=script.format(1))
    site.deploy()
    site.programs(once=script.format(2))
    site.ctl("update")
    site.ctl("start once")
    site.wait(once="EXITED")
    if change == "removal":
        site.write("once", "")
        site.ctl("update")
    site.shell.run("rollback supervisor")
    assert site.read("runs").split() == ["2"]
    site.wait(once="STOPPED")
    site.ctl("start once")
    site.wait(once="EXITED")
    assert site.read("runs").split() == ["2", "1" if change == "edit" else "2"]


def test_failed_deployment_keeps_earlier_updates(site):
    site.programs(web=f"{SLEEP}environment=V=1", old=SLEEP)
    site.deploy()
    site.programs(broken="command=false")
    site.ctl("update")
    site.wait(broken="FATAL")
    site.programs(web=f"{SLEEP}environment=V=2", new=SLEEP)
    site.write("old", "")
    site.ctl("update")
    site.wait(web="RUNNING", new="RUNNING")
    pids = site.pid("web"), site.pid("new")
    for _ in range(2):
        site.deploy(status=1)
        assert site.states().keys() == {"web", "new", "broken"}
        assert (site.pid("web"), site.pid("new")) == pids


def test_update_applies_every_kind_of_edit(site):
    def update(text, *, count=1, state="RUNNING"):
        site.programs(web=f"{text}\nnumprocs={count}\nprocess_name=w%(process_num)d")
        assert site.ctl("update")[0] == 0
        expected = {f"w{number}": state for number in range(count)}
        wait(lambda: site.states() == expected, str(expected))
        assert site.call("reloadConfig") == [[[], [], []]]

    site.deploy()
    update(SLEEP)
    update("command=false", count=3, state="FATAL")
    update(SLEEP, count=2)
    update(f"{SLEEP}autostart=false", state="STOPPED")
    for number in (1, 2):
        once = f"command=sh -c 'echo {number} >>DIR/runs'\nstartsecs=0\nautorestart=false"
        update(once, state="EXITED")
    site.write("group", "[group:all]\nprograms=web")
    update(SLEEP)
    assert site.read("runs") == "1\n2\n"
    assert len(site.node.task_processes()) == 2
    site.shell.run("status --check")


def test_variables_change_only_with_an_env_file(site):
    site.programs(web=f'{SLEEP}environment=A="%(ENV_KEY)s",B="%(ENV_HOME)s"')
    site.deploy(KEY="first", HOME="/first")
    site.deploy(KEY="second", HOME="/second")
    assert [site.environment("web")[name] for name in "AB"] == [
        "first",
        getpwuid(os.getuid()).pw_dir,
    ]
    site.programs(new=f'{SLEEP}environment=A="%(ENV_OTHER)s"')
    assert "new needs the variable OTHER: set it with" in site.ctl("reread")[1]
    (site.directory / "env").write_text("KEY=third\nOTHER=fourth\n")
    assert "third" not in site.deploy("--env-file env")
    assert [site.environment(name)["A"] for name in ("web", "new")] == ["third", "fourth"]


def test_endpoint_works_without_its_main_log(site):
    site.edit("%(here)s/supervisord.log", "%(here)s/logs/main.log")
    (site.directory / "logs").mkdir()
    (log := site.directory / "logs/main.log").symlink_to("/dev/full")
    site.programs(web=SLEEP)
    site.deploy()
    assert site.ctl("restart web") == (0, "web: stopped\nweb: started\n")
    log.unlink()
    log.mkdir()  # it cannot be opened, as on a read-only disk
    os.kill(site.call("getPID"), signal.SIGKILL)
    site.wait(web="RUNNING")
