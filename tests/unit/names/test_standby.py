"""The standby DNS server runs for as long as a task needs it."""

import asyncio
import itertools
import os
import socket
import subprocess

import pytest

from swarmd.state.dns_clients import DnsClient, DnsClients
from swarmd.state.state_dir import StateDir
from workers.names import standby

TASK = 'mount --bind "$0" /etc/hosts && echo && exec cat'


@pytest.mark.skipif(os.getuid() != 0, reason="requires root")
async def test_standby_runs_until_the_last_task_exits(tmp_path, monkeypatch):
    state_dir = StateDir(tmp_path)
    state_dir.make()
    directory = state_dir.tasks / "standbytest"
    directory.mkdir(parents=True)
    (directory / "hosts").touch()
    DnsClients(state_dir).register_process(directory, DnsClient())
    seconds = itertools.count(1)

    async def skip_second(*_):
        if next(seconds) == 1000:
            task.communicate()
        await asyncio.sleep(0)

    monkeypatch.setattr(standby, "wait_event", skip_second)
    command = ["unshare", "--mount", "sh", "-c", TASK, directory / "hosts"]
    with (
        subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as task,  # noqa: ASYNC220
        socket.create_server(("127.0.0.1", 0)) as listener,
        socket.create_server(("127.0.0.1", 0)) as tcp,
        socket.socket(type=socket.SOCK_DGRAM) as udp,
    ):
        assert task.stdout.readline() == b"\n"
        await standby._serve(state_dir, listener, (udp, tcp))
    assert next(seconds) == 1201
