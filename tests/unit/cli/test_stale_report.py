"""A PID that was saved in an earlier boot may belong to any process or thread."""

import fcntl
import json
import os
import threading
from concurrent.futures import ThreadPoolExecutor

from swarmd.cli.node_report import NodeReport
from swarmd.state.state_dir import StateDir
from swarmd.system.processes.boot_ids import process_identity
from swarmd.system.processes.process_exits import has_exited


def test_thread_is_not_a_process():
    with ThreadPoolExecutor() as pool:
        assert has_exited(pool.submit(threading.get_native_id).result())


def test_report_of_an_earlier_process_is_not_ready(tmp_path):
    state_dir, pid = StateDir(tmp_path), os.getpid()
    state_dir.make()
    boot, ticks = process_identity(pid).split("/")

    def read(identity):
        facts = {"pid": pid, "ready": True, "process": identity}
        state_dir.node_report.write_text(json.dumps(facts))
        report = NodeReport.read(state_dir)
        return report.ready, report.pid

    with state_dir.lock.open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        assert (True, pid) == read(f"{boot}/{ticks}") == read(None)
        assert (False, 0) == read(f"other/{ticks}") == read(f"{boot}/0")
