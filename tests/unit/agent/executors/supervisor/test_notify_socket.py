"""The file of a task's notification socket."""

import os
from contextlib import closing
from pathlib import Path
from types import SimpleNamespace

from workers.agent.executors.supervisor.plugin import notify

SETTINGS = SimpleNamespace(notify=True, notify_timeout=0, watchdog=0)


def create(instance):
    return closing(notify.NotifySocket(SETTINGS, instance, lambda *_: True, print))


def test_unusable_runtime_directory_does_not_prevent_a_start(monkeypatch, tmp_path):
    monkeypatch.setattr(notify, "lasting_parents", lambda: [tmp_path / "missing"])
    with create("test") as receiver:
        assert Path(receiver.path).is_socket()


def test_sweep_keeps_the_sockets_of_other_supervisords():
    instance = f"test{os.getpid()}"
    with create(instance) as own, create(f"{instance}x") as other:
        notify.remove_sockets(instance)
        assert [False, True] == [Path(item.path).exists() for item in (own, other)]
