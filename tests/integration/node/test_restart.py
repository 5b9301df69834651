"""Options and tasks are preserved across stop, start and restart."""

import shutil
import sys

import pytest

from swarmd import api
from swarmd.cli.last_options import conf_path, options_before
from swarmd.cli.lifecycle import count_tasks
from swarmd.errors import ExitStatus
from swarmd.state.state_dir import StateDir
from tests.fakes.running_node import is_alive
from tests.support.nodes.cluster import RealNode, wait


def test_restart_keeps_options_and_switches_to_invoking_version() -> None:
    with RealNode("--hostname", "rack #4") as node:
        node.start()
        again = node.swarmd("start", "--label", "zone=a")
        assert "not applied: --label" in again.stderr
        assert ExitStatus.FAILED == again.returncode
        assert "is already running" in node.swarmd("start").stdout
        service = node.create_service("sleep", "1000", replicas=2)
        tasks = node.wait_running(service, 2)
        assert "2 processes are still running" in node.swarmd("stop").stdout

        plain_start = [sys.executable, "-m", "swarmd", "start", f"--state-dir={node.state_dir}"]
        started = node._run_command(plain_start)
        assert "options: --hostname, --listen-control-api, --listen-remote-api" in started.stderr
        state_dir = StateDir(node.state_dir)
        assert "rack #4" == options_before(state_dir)["SWARMD_HOSTNAME"]
        assert tasks == node.wait_running(service, 2)

        # Simulate a node that another release started.
        conf = conf_path(state_dir)
        conf.write_text(conf.read_text().replace(sys.executable, "/opt/former/bin/python"))
        restarted = node.swarmd("restart")
        assert "version" in restarted.stdout, restarted.stderr
        assert sys.executable in conf.read_text()
        assert tasks == node.wait_running(service, 2)

        assert ExitStatus.CLEAN == node.swarmd("stop").returncode
        assert "2 processes stopped" in node.swarmd("stop", "--tasks").stdout


@pytest.mark.parametrize("options", [["--tasks"], []])
def test_results_of_unwatched_jobs_outlast_supervisord(tmp_path, options) -> None:
    def active():
        return [task for task in node.tasks() if task.status.state == api.TaskState.RUNNING]

    go = tmp_path / "go"
    with RealNode() as node:
        node.start()
        for code in (0, 6):
            script = f"until [ -e {go} ]; do sleep 0.05; done; exit {code}"
            job = (f"--name=exit{code}", "--mode=replicated-job", "--restart-condition=none")
            created = node.ctl("service", "create", "-d", *job, "host", "sh", "-c", script)
            assert 0 == created.returncode, created.stderr
        wait(lambda: len(active()) == 2, "both jobs")
        started = {task.id for task in active()}
        assert "2 processes are still running" in node.swarmd("stop").stdout
        go.touch()
        wait(lambda: not count_tasks(StateDir(node.state_dir)), "the end of both jobs")
        supervisord = node.supervisord_pid()
        assert ExitStatus.CLEAN == node.swarmd("stop", *options).returncode
        assert not is_alive(supervisord)

        node.start()
        wait(lambda: not started & {task.id for task in active()}, "both results")
        tasks = node.tasks()
        assert started == {task.id for task in tasks}
        assert {
            (api.TaskState.COMPLETE, 0, ""),
            (api.TaskState.FAILED, 6, "task: non-zero exit (6)"),
        } == {(t.status.state, t.status.container.exit_code, t.status.err) for t in tasks}
        assert "recording an outage" not in node.log


def test_node_exits_if_state_directory_is_removed() -> None:
    with RealNode() as node:
        process = node.run()
        pids = [node.worker_pid(name) for name in ("agent", "manager")]
        shutil.rmtree(node.state_dir, ignore_errors=True)
        assert ExitStatus.CANNOT_BOOT == process.wait(30)
        assert "was removed, moved or hidden by a mount" in node.log.splitlines()[-1]
        assert not any(map(is_alive, pids))


def test_missing_socket_does_not_start_second_supervisord() -> None:
    """A second supervisord would run every task twice."""
    with RealNode() as node:
        node.start()
        pid = node.supervisord_pid()
        (node.state_dir / "supervisord.sock").unlink()
        status = node.swarmd("status")
        assert ExitStatus.DEGRADED == status.returncode
        assert f"run `kill {pid}`" in status.stdout
        assert f"run `kill {pid}`" in node.swarmd("restart").stderr
        assert node.is_ready()
