"""Processes of the last release keep working after pipx has replaced their files."""

import contextlib
import os
import shutil
import signal
import subprocess
from pathlib import Path

import pytest

import swarmd
from swarmd import api
from tests.fakes.running_node import is_alive
from tests.support.apps.supervisor_site import SLEEP, Site
from tests.support.nodes.cluster import wait
from tests.support.nodes.sandbox import Service, visible_directory
from tests.support.paths import ROOT
from tests.support.versions.releases import LAST_RELEASE, UpgradableNode, check_out, install_release
from workers.agent.executors.supervisor.plugin.spawner import BURST_STARTS

pytestmark = [pytest.mark.faults, pytest.mark.timeout(300)]
COUNTER = "command=sh -c 'while sleep 0.02; do echo line $((n += 1)); done'\nstdout_logfile=DIR/"
# Load a process's modules. After the upgrade, run each import that their functions have deferred.
DEFERRED_IMPORTS = """
import ast, importlib, inspect, sys
importlib.import_module(sys.argv[1])
statements = {
    ast.unparse(node)
    for name, module in list(sys.modules.items()) if name.startswith(("swarmd", "workers"))
    for function in ast.walk(ast.parse(inspect.getsource(module)))
    if isinstance(function, ast.FunctionDef | ast.AsyncFunctionDef)
    for node in ast.walk(function) if isinstance(node, ast.Import | ast.ImportFrom)
}
print("loaded", flush=True)
sys.stdin.read()
for statement in sorted(statements):
    try:
        exec(statement)
    except Exception:
        print(statement)
"""


def replace_files(installed: Path) -> None:
    for package in ("swarmd", "workers"):
        shutil.rmtree(installed / package)
        ignore = shutil.ignore_patterns("__pycache__")
        shutil.copytree(ROOT / package, installed / package, ignore=ignore)


@contextlib.contextmanager
def replaced_site():
    """Yield a node of the last release, whose files are now those of this checkout."""
    with visible_directory() as directory, UpgradableNode() as node:
        installed = check_out(LAST_RELEASE, directory / "installed")
        node.use(install_release(installed, directory / "venv"))
        node.start()
        site = Site(node)
        site.programs(
            web=SLEEP,
            sized=f"{COUNTER}sized.log\nstdout_logfile_maxbytes=1KB\nstdout_logfile_backups=99",
            moved=f"{COUNTER}moved.log\nstdout_logfile_maxbytes=0",
        )
        result = node.swarmd("deploy", str(site.file))
        assert 0 == result.returncode, result.stdout + result.stderr
        site.wait(web="RUNNING", sized="RUNNING", moved="RUNNING")
        assert swarmd.__version__ != node.report["version"]
        replace_files(installed)
        yield site


@pytest.fixture(scope="module")
def site():
    """The node after `swarmd restart`, which replaces the endpoint but not supervisord."""
    with replaced_site() as site:
        node, endpoint = site.node, site.call("getPID")
        old_processes = node.supervisord_pid(), site.pid("moved")
        result = node.swarmd("restart")
        assert 0 == result.returncode, result.stdout + result.stderr
        assert swarmd.__version__ == node.report["version"]
        wait(lambda: not is_alive(endpoint), "the exit of the old endpoint")
        site.wait(web="RUNNING", sized="RUNNING", moved="RUNNING")
        yield site
        assert old_processes == (node.supervisord_pid(), site.pid("moved"))


def test_crash_is_restarted(site):
    os.kill(pid := site.pid("web"), signal.SIGKILL)
    wait(lambda: site.pid("web") not in (0, pid), "a new process")
    site.wait(web="RUNNING")


def test_burst_of_starts_needs_no_zygote(site):
    service = site.node.create_service("sleep", "1000", replicas=2 * BURST_STARTS)
    site.node.wait_running(service, 2 * BURST_STARTS)
    assert 2 * BURST_STARTS == len(site.node.tasks(service))
    site.node.remove_service(service)


def test_sandbox_and_exec(site):
    assert {"/etc": "r-", "/tmp": "-w"} == Service(site.node, "--sandbox").access(["/etc", "/tmp"])
    assert {"/etc": "rw"} == Service(site.node).access(["/etc"])


def test_health_check(site):
    (flag := site.directory / "healthy").touch()
    check = f"--health-cmd=test -e {flag}", "--health-interval=200ms", "--health-retries=1"
    service = Service(site.node, *check)
    site.node.wait_running(service.id, 1)
    flag.unlink()
    status = service.final_status()
    assert (api.TaskState.FAILED, True) == (status.state, "unhealthy" in status.err), status


def test_log_is_rotated_by_size(site):
    def backups():
        return len(list(site.directory.glob("sized.log.*")))

    before = backups()
    wait(lambda: backups() > before, "another backup")


def test_log_is_reopened_after_an_external_rotation(site):
    (site.directory / "moved.log").rename(site.directory / "moved.log.1")
    os.kill(site.call("getPID"), signal.SIGUSR2)
    wait(lambda: "\n" in site.read("moved.log"), "a line in the new file")
    lines = (site.read("moved.log.1") + site.read("moved.log")).splitlines()[:-1]
    assert [f"line {number + 1}" for number in range(len(lines))] == lines


def test_update_that_the_old_endpoint_cannot_load_works_after_the_restart():
    with replaced_site() as site:
        endpoint, web = site.call("getPID"), site.pid("web")
        site.programs(web=SLEEP, added=SLEEP)
        assert 0 != site.ctl("update added")[0]
        assert (endpoint, web) == (site.call("getPID"), site.pid("web"))
        assert 0 == site.node.swarmd("restart").returncode
        assert not is_alive(endpoint)
        assert 0 == site.ctl("update added")[0]
        site.wait(added="RUNNING")
        assert web == site.pid("web")


@pytest.mark.parametrize(
    "module",
    [
        "workers.agent.executors.supervisor.plugin.interface",
        "workers.agent.spawn.zygote",
        "workers.agent.leases.guard",
        "swarmd.supervisor_unit",
    ],
)
def test_deferred_imports_still_load(module, tmp_path):
    installed = check_out(LAST_RELEASE, tmp_path / "installed")
    python = install_release(installed, tmp_path / "venv") / "bin/python"
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True}
    with subprocess.Popen([python, "-Pc", DEFERRED_IMPORTS, module], **pipes) as process:
        assert "loaded\n" == process.stdout.readline()
        replace_files(installed)
        failures = process.communicate()[0].splitlines()
    assert (0, []) == (process.returncode, failures)
