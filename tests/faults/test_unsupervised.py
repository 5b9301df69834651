"""The operator learns when nothing restarts a node's programs."""

import signal

import pytest

from tests.support.advice import follow
from tests.support.start_methods import copies, start_program

pytestmark = [pytest.mark.faults, pytest.mark.timeout(240)]


def test_ctrl_c_and_stop_report_the_programs_that_keep_running(node):
    warning = "1 task is still running, but nothing restarts it"
    process = node.run()
    start_program(node, "bot")
    node.run_until_exit()
    assert warning not in node.log, "the first node still supervises it"
    process.send_signal(signal.SIGINT)
    assert process.wait(30) == 0
    assert warning in node.log.splitlines()[-2]
    assert warning in node.swarmd("stop").stdout
    assert "still running" not in follow(node, node.log, "swarmd stop --tasks")
    assert not copies(node, "bot")
