"""The zygote, and supervisord's use of it."""

import os
import socket
import subprocess
from types import SimpleNamespace

import psutil
import pytest

from tests.support.paths import ROOT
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
    assert sum((ROOT / f"{name.replace('.', '/')}.py").exists() for name in modules) <= 15


@pytest.mark.parametrize("installed", ["the same", "another release", "nothing"])
def test_task_starts_whatever_an_upgrade_has_installed(installed, monkeypatch, tmp_path):
    monkeypatch.setattr(spawner, "_START_SECONDS", 30.0)
    if installed == "another release":
        monkeypatch.setattr(zygote, "GREETING", b"0.0.1")
    elif installed == "nothing":
        monkeypatch.setattr(spawner, "COMMAND", (str(tmp_path / "python"),))
    client, before = spawner.Spawner(), set(psutil.Process().children())
    run_programs(client, spawner.BURST_STARTS + 1, tmp_path)
    (helper,) = set(psutil.Process().children()) - before
    if installed == "the same":
        assert list(spawner.COMMAND) == helper.cmdline()
        client.close()
    helper.wait()


def test_zygote_runs_only_during_a_burst(monkeypatch, tmp_path):
    monkeypatch.setattr(spawner, "_START_SECONDS", 30.0)
    monkeypatch.setattr(spawner, "time", clock := SimpleNamespace(monotonic=lambda: 100.0))
    client, before, timers = spawner.Spawner(), set(psutil.Process().children()), []
    run_programs(client, spawner.BURST_STARTS - 1, tmp_path)
    client.close_after_burst(timers.append)
    assert (before, []) == (set(psutil.Process().children()), timers)

    run_programs(client, 1, tmp_path)
    client.close_after_burst(timers.append)
    (helper,) = set(psutil.Process().children()) - before
    assert [5.0] == timers

    clock.monotonic = lambda: 105.0
    client.close_after_burst(timers.append)
    helper.wait(timeout=30)
    run_programs(client, 1, tmp_path)
    assert (before, [5.0]) == (set(psutil.Process().children()), timers)


def test_zygote_forks_the_first_of_many_new_tasks(monkeypatch, tmp_path):
    monkeypatch.setattr(spawner, "_START_SECONDS", 30.0)
    monkeypatch.setattr(spawner, "time", SimpleNamespace(monotonic=lambda: 100.0))
    client, before = spawner.Spawner(), set(psutil.Process().children())
    for _ in range(spawner.BURST_STARTS):
        client.expect_start()
    run_programs(client, 1, tmp_path)
    (helper,) = set(psutil.Process().children()) - before
    assert list(spawner.COMMAND) == helper.cmdline()
    client.close()
    helper.wait()


def run_programs(client, count, directory):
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
    with (directory / "output").open("wb") as file:
        for _ in range(count):
            assert 0 == os.waitpid(client.start(setup, Descriptors(*[file.fileno()] * 4)), 0)[1]
    assert count == (directory / "output").read_text().count("grün\n")
