"""The zygote, and supervisord's use of it."""

import os
import socket
import subprocess

import psutil
import pytest

from workers.agent.executors.supervisor.plugin import spawner
from workers.agent.spawn import zygote
from workers.agent.spawn.setup import Descriptors, Setup

pytestmark = pytest.mark.filterwarnings("ignore:.*use of fork:DeprecationWarning")


def test_zygote_imports_few_modules():
    python, *arguments = spawner.COMMAND
    command = [python, "-Ximporttime", *arguments]
    ours, theirs = socket.socketpair()
    ours.shutdown(socket.SHUT_WR)
    with ours, theirs:
        imports = subprocess.check_output(
            command, stdin=theirs, stderr=subprocess.STDOUT, text=True
        )
    modules = {line.split()[-1] for line in imports.splitlines() if line.startswith("import time")}
    assert zygote.__name__ in modules
    assert not modules & {"asyncio", "dataclasses", "json", "logging", "pathlib", "site"}
    assert len([name for name in modules if name.startswith(("swarmd", "workers"))]) <= 20


@pytest.mark.parametrize("installed", ["the same", "another release", "nothing"])
def test_task_starts_whatever_an_upgrade_has_installed(installed, monkeypatch, tmp_path):
    monkeypatch.setattr(spawner, "_START_SECONDS", 30.0)
    if installed == "another release":
        monkeypatch.setattr(zygote, "GREETING", b"0.0.1")
    elif installed == "nothing":
        monkeypatch.setattr(spawner, "COMMAND", (str(tmp_path / "python"),))
    setup = Setup(*[0] * len(Setup._fields))._replace(
        file="/bin/sh",
        argv=["sh", "-c", "echo $WORD"],
        environment={"WORD": "grün"},
        directory="/",
        groups=[],
        join_files=[],
        rlimits=[],
        nice=None,
        parent=os.getpid(),
    )
    client, before = spawner.Spawner(), set(psutil.Process().children())
    with (tmp_path / "output").open("wb") as file:
        for _ in range(2):
            assert 0 == os.waitpid(client.start(setup, Descriptors(*[file.fileno()] * 4)), 0)[1]
    (helper,) = set(psutil.Process().children()) - before
    if installed == "the same":
        assert list(spawner.COMMAND) == helper.cmdline()
        client.close()
    helper.wait()
    assert 2 == (tmp_path / "output").read_text().count("grün\n")
