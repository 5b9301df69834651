"""A program that stops itself through Supervisor's API, as an admin page or a deploy hook does."""

import os
import signal
import sys

import psutil
import pytest

from swarmd.cli.supervisord import supervisords
from swarmd.state.state_dir import StateDir
from tests.fakes.running_node import is_alive
from tests.support.apps.supervisor_site import BIN, SLEEP, Site
from tests.support.host.ports import free_port
from tests.support.nodes.cluster import RealNode, wait
from tests.support.paths import ROOT
from tests.support.versions.releases import (
    LAST_RELEASE,
    RELEASES,
    UpgradableNode,
    check_out,
    install_release,
    switch_release,
)

pytestmark = pytest.mark.timeout(300)

# Has two other children, and runs the Python code in the file `order` once.
APP = """\
import os, signal, sys, time
from pathlib import Path
from subprocess import PIPE, Popen

def sh(script, **options):
    return Popen(script, shell=True, **options)

Popen(["sleep", "1000"], env={})
Popen(["sleep", "1000"], start_new_session=True)
while not os.path.exists("order"):
    time.sleep(0.02)
os.rename("order", "taken")
exec(Path("taken").read_text())
time.sleep(1000)
"""
PYTHON_SCRIPT = "import os; os.system('./ctl stop all'); os.system('./ctl start all && touch done')"
SCRIPT = "./ctl stop all; ./ctl start all; touch done"
WAITING = "echo $$ >script; ./ctl stop all; touch stopped; until [ -e go ]; do sleep 0.1; done"
ORDERS = {
    "direct": "Popen(['./ctl', 'restart', 'all']); Path('done').touch()",
    "session": "Popen(['./ctl', 'restart', 'all'], start_new_session=True); Path('done').touch()",
    "attached": f"sh('{SCRIPT}').wait()",
    "detached": f"sh('{SCRIPT}', start_new_session=True)",
    "background": f"sh('({SCRIPT}) &')",
    "no-environment": f"sh('{SCRIPT}', env={{}})",
    "python": f"Popen([sys.executable, '-c', {PYTHON_SCRIPT!r}])",
    "launchers": "sh('flock lock timeout 100 ./ctl restart all && touch done')",
    "pipeline": "sh('(./ctl stop all; echo; ./ctl start all) | cat | (cat >out; touch done) &')",
    "program": "sh('./ctl restart site:app && touch done')",
    "group": "sh('./ctl restart site:* && touch done')",
    "update": "sh('echo environment=V=$$ >>conf.d/app.conf; ./ctl update && touch done')",
    "reload": "sh('./ctl reload; while [ -e /proc/$PPID ]; do sleep 0.1; done; sleep 1; >done')",
    "tcp": "sh('./ctl -s $(cat url) restart all && touch done')",
    "killed": f"signal.signal(signal.SIGTERM, signal.SIG_IGN); sh('{SCRIPT}')",
    "worker": f"os.fork() or sh('{SCRIPT}')",
    "captured": f"sh('{SCRIPT}', stdout=PIPE, stderr=PIPE).communicate()",
    "crash": "sh('./ctl stop db; kill -9 $PPID; sleep 1; ./ctl start db; touch done')",
    # supervisord closes the program's pipes, so these fail there.
    "unbuffered": "sh('PYTHONUNBUFFERED=1 ./ctl restart all && touch done')",
    "output": "sh('./ctl stop all; seq 99999 && seq 99999 >&2 && ./ctl start all && touch done')",
}


def prepare(site, command=f"{sys.executable} app.py", options=""):
    address = f"127.0.0.1:{free_port()}"
    site.edit("[supervisord]", f"[inet_http_server]\nport={address}\n\n[supervisord]")
    (site.directory / "url").write_text(f"http://{address}")
    (site.directory / "app.py").write_text(APP)
    (ctl := site.directory / "ctl").write_text(f'#!/bin/sh\nexec {BIN}/supervisorctl "$@"\n')
    ctl.chmod(0o755)
    site.programs(app=f"command={command}\ndirectory=DIR\nstopwaitsecs=2\n{options}", db=SLEEP)
    site.write("group", "[group:site]\nprograms=app")


def wait_for_file(site, name):
    wait((site.directory / name).exists, f"the file {name}")


def order(site, code):
    """Have the program run some code. Return the processes that it had before."""
    site.wait(app="RUNNING", db="RUNNING")
    main = psutil.Process(site.pid("site:app"))
    wait(lambda: [p.name() for p in main.children(True)].count("sleep") == 2, "its children")
    pids = [process.pid for process in (main, *main.children(recursive=True))]
    (site.directory / "done").unlink(missing_ok=True)
    (site.directory / "draft").write_text(code)
    (site.directory / "draft").rename(site.directory / "order")
    return pids


def check_restart(site, code):
    old = order(site, code)
    wait(lambda: not any(map(is_alive, old)), "the end of the program and its other children")
    wait_for_file(site, "done")
    wait(lambda: site.states().get("app") and site.pid("site:app") not in (0, old[0]), "a start")
    site.wait(app="RUNNING", db="RUNNING")
    wait(lambda: len(set(site.node.task_processes().values())) == 3, "only the current tasks")


def start_waiting_script(site, prefix=""):
    """Return the PID of a script that has stopped everything."""
    prepare(site)
    site.deploy()
    old = order(site, f"sh({f'{prefix}{WAITING}; ./ctl start all'!r})")
    wait_for_file(site, "stopped")
    assert site.states() == {"app": "STOPPED", "db": "STOPPED"}
    assert not any(map(is_alive, old))
    return int(site.read("script"))


@pytest.fixture(scope="module")
def shared():
    with RealNode() as node:
        node.start()
        prepare(site := Site(node))
        site.deploy()
        yield site


@pytest.mark.parametrize("name", ORDERS)
def test_caller_finishes(shared, name):
    check_restart(shared, ORDERS[name])


@pytest.mark.parametrize(
    ("command", "options", "name"),
    [
        (f"sh -c '{sys.executable} app.py; :'", "", "attached"),
        (f"{sys.executable} app.py", "stopsignal=KILL", "attached"),
        (f"{sys.executable} app.py", "stopasgroup=true", "detached"),
    ],
    ids=["start-script", "stopsignal", "stopasgroup"],
)
def test_caller_finishes_however_its_program_stops(site, command, options, name):
    prepare(site, command, options)
    site.deploy()
    check_restart(site, ORDERS[name])


def test_server_is_not_taken_for_a_script(shared):
    server = (
        "import os, socket, time; server = socket.create_server(('127.0.0.1', 0));"
        f"os.system('{SCRIPT}'); time.sleep(1000)"
    )
    check_restart(shared, f"Popen([sys.executable, '-c', {server!r}])")


def test_server_below_a_start_script_can_stop_itself(site):
    prepare(site, f"sh -c '{sys.executable} app.py; :'")
    site.deploy()
    code = (
        "import socket, xmlrpc.client; server = socket.create_server(('127.0.0.1', 0));"
        "xmlrpc.client.ServerProxy(Path('url').read_text()).supervisor.stopProcess('site:app')"
    )
    old = order(site, code)
    site.wait(app="STOPPED")
    assert not any(map(is_alive, old))


def test_caller_is_not_spared_by_the_stop_of_another_client(shared):
    order(shared, "sh('echo $$ >script; ./ctl restart db; touch done; sleep 1000')")
    wait_for_file(shared, "done")
    assert shared.ctl("restart site:app")[0] == 0
    assert not is_alive(int(shared.read("script")))


def test_script_outlasts_the_endpoint_and_the_agent(site):
    start_waiting_script(site)
    os.kill(site.node.worker_pid("agent"), signal.SIGKILL)
    os.kill(site.call("getPID"), signal.SIGKILL)
    site.wait(app="STOPPED")
    (site.directory / "go").touch()
    site.wait(app="RUNNING", db="RUNNING")


def test_time_limit_needs_no_endpoint_or_agent(site):
    script = start_waiting_script(site, "trap 'touch signalled' TERM; ")
    task_id = site.node.task_processes()[script]
    site.shell.run("stop")
    os.kill(site.call("getPID"), signal.SIGKILL)
    (supervisord,) = supervisords(StateDir(site.node.state_dir))
    supervisord.call("swarmd.spareProcesses", task_id, [script], 1.0, True)  # not ten minutes
    wait(lambda: not site.node.task_processes(), "the end of the script")
    assert (site.directory / "signalled").exists()
    wait(lambda: not any((base / task_id).exists() for base in site.node.cgroups()), "no cgroup")


def test_stopping_all_tasks_ends_the_script(site):
    start_waiting_script(site, "trap 'touch signalled' TERM; ")
    site.shell.run("stop --tasks")
    assert site.node.task_processes() == {}
    assert (site.directory / "signalled").exists()


def test_old_plugin_still_stops_the_program(tmp_path):
    with UpgradableNode() as node:
        source = check_out(RELEASES["0.6.0"], tmp_path / "source")
        node.use(install_release(source, tmp_path / "old"))
        node.start()
        source = check_out(LAST_RELEASE, tmp_path / "last-source")
        switch_release(node, install_release(source, tmp_path / "last"))
        switch_release(node, install_release(ROOT, tmp_path / "new"))
        prepare(site := Site(node))
        site.deploy()
        order(site, "sh('./ctl stop site:app')")
        site.wait(app="STOPPED")
        assert "the plugin of an older swarmd" in site.read("supervisord.log")
