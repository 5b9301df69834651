"""Tests for selecting the processes to signal after a task's main process exits."""

import os
import subprocess

from workers.agent.executors.supervisor.leftovers import orphans


def test_orphans_excludes_children_of_listed_processes() -> None:
    with subprocess.Popen(["sleep", "60"]) as child:
        assert {child.pid} == orphans([child.pid])
        assert {os.getpid()} == orphans([child.pid, os.getpid()])
        child.kill()
