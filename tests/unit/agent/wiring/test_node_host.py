"""The agent's view of its host."""

import os
import subprocess

from swarmd.state.state_dir import StateDir
from workers.agent.wiring.runtime import NodeHost


def test_process_has_exited_before_its_parent_reaps_it(tmp_path):
    host = NodeHost(StateDir(tmp_path))
    with subprocess.Popen(["cat"], stdin=subprocess.PIPE) as process:
        assert not host.has_exited(process.pid)
        process.stdin.close()
        os.waitid(os.P_PID, process.pid, os.WEXITED | os.WNOWAIT)
        assert host.has_exited(process.pid)
