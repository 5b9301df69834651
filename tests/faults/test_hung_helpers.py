"""A hung parent is replaced. A hung supervisord and a stuck process are named, and never hidden."""

import os
import signal
import subprocess
import time

import pytest

from swarmd.errors import ExitStatus
from tests.fakes.running_node import is_alive
from tests.support.faults.disks import loop_disk
from tests.support.nodes.cluster import RealNode, wait
from tests.support.nodes.shell import Shell
from tests.support.servers.webhook import webhook

pytestmark = [pytest.mark.faults, pytest.mark.timeout(240)]
HANDLER = """start app -- sh -c 'trap "touch handled; exit" TERM; sleep 1d & wait'"""
FIX = "run `swarmd stop --tasks` and then `swarmd start`"


@pytest.fixture
def node():
    with RealNode("--engine-addr=supervisor://") as node:
        del node.environment["TESTS_SUSPEND_SWARMD"]
        node.start()
        yield node


def text(result):
    return " ".join((result.stdout + result.stderr).split())


@pytest.mark.parametrize("others", [[], ["manager"], ["agent"]])
def test_hung_parent_is_replaced_and_the_programs_keep_running(node, tmp_path, others):
    Shell(node, tmp_path).run(HANDLER)
    programs, parent = node.settled(), node.pid
    for pid in (parent, *map(node.worker_pid, others)):
        os.kill(pid, signal.SIGSTOP)
    wait(lambda: not is_alive(parent), "the end of the parent", 60)
    node.wait_ready(without=parent)
    assert node.settled() == programs


def test_hung_supervisord_is_named_and_can_be_replaced(node, tmp_path):
    Shell(node, tmp_path).run(HANDLER)
    (program,), hung = node.settled().values(), node.supervisord_pid()
    with webhook() as receiver:
        node.ctl("cluster", "update", f"--alert-webhook=http://{receiver.address}/")
        os.kill(hung, signal.SIGSTOP)
        status = node.swarmd("status")
        assert (status.returncode, FIX in text(status)) == (ExitStatus.DEGRADED, True)
        for command in (["restart"], ["stop"], ["stop", "--tasks"], ["start"]):
            began = time.monotonic()
            result = node.swarmd(*command, "--timeout=1")
            assert (result.returncode, FIX in text(result)) == (1, True), text(result)
            assert time.monotonic() - began < 15
        wait(lambda: receiver.accepted, "the alert", 90)
        (alert,) = receiver.accepted
    assert (alert["event"], FIX in str(alert)) == ("node.degraded", True)
    assert is_alive(program)

    assert node.swarmd("stop", "--tasks").returncode == 0
    assert (is_alive(program), is_alive(hung)) == (False, False)
    assert (tmp_path / "handled").exists()
    node.start()
    wait(lambda: set(node.running().values()) - {program}, "a new run of the program")


@pytest.mark.skipif(os.geteuid() != 0, reason="requires root")
@pytest.mark.parametrize("writer", ["exec tee disk/file", "tee disk/file & wait"])
def test_process_that_is_stuck_in_the_kernel_is_named(node, tmp_path, writer):
    shell = Shell(node, tmp_path)
    with loop_disk(tmp_path, 16 << 20) as disk:
        subprocess.run(["fsfreeze", "--freeze", disk], check=True)
        try:
            script = writer.replace("disk", str(disk))
            shell.run(f"start app --stop-grace-period 1s -- sh -c '{script}'")
            for command in ("stop app", "rm app"):
                output = " ".join(shell.run(f"{command} --timeout 8s", 1).split())
                assert "(tee) of app cannot be ended" in output
            status = node.swarmd("status")
            assert status.returncode == ExitStatus.DEGRADED
            assert "(tee) of app cannot be ended: it waits in the kernel" in text(status)
            result = node.swarmd("stop", "--tasks")
            assert (result.returncode, "(tee) of app" in text(result)) == (1, True)
        finally:
            subprocess.run(["fsfreeze", "--unfreeze", disk], check=True)
        assert node.swarmd("stop", "--tasks").returncode == 0
        assert not node.task_processes()
