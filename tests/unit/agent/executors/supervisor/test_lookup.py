"""What the agent accepts from the process of an adopted task."""

import contextlib
import os
import subprocess
import sys
from collections.abc import Iterator

import pytest

from swarmd import api
from swarmd.rules.settings import options
from tests.support.servers.host_engine import host_task
from workers.agent.executors.supervisor import lookup
from workers.agent.executors.supervisor.messages import HostInfo

pytestmark = pytest.mark.skipif(os.geteuid() != 0, reason="requires root")
HOST = HostInfo(version="", pid=os.getpid(), uid=0, boot="", unavailable={})
OPTIONS = options.of_task(host_task("true", labels={"swarmd.env-file": "/no/such/file"}))


@contextlib.contextmanager
def process(started_by: int, runs_as: int) -> Iterator[int]:
    code = f"import os; os.setuid({runs_as}); os.write(1, b'.'); os.read(0, 1)"
    with subprocess.Popen(
        ["setpriv", f"--ruid={started_by}", sys.executable, "-c", code],
        env={"BASH_ENV": "/app/rc"},
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
    ) as child:
        assert b"." == child.stdout.read(1)
        yield child.pid


@pytest.mark.parametrize(
    ("started_by", "runs_as", "expected"),
    [(0, 0, "/app/rc"), (0, 65534, None), (65534, 0, None)],
    ids=["root", "dropped-privileges", "setuid-program"],
)
def test_root_takes_no_variables_that_another_user_set(started_by, runs_as, expected):
    with process(started_by, runs_as) as pid:
        context = lookup.for_running_task(api.ContainerSpec(), OPTIONS, HOST, pid)
    assert expected == context.file_variables.get("BASH_ENV")


def test_deleted_user_is_not_replaced_by_root():
    with process(65534, 0) as pid, pytest.raises(PermissionError, match="it has become root"):
        lookup.for_running_task(api.ContainerSpec(user="deleted-user"), OPTIONS, HOST, pid)
