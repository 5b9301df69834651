"""The places of a service's directories on a node that is not root."""

import os

import pytest

from swarmd.rules.settings import options
from tests.support.objects import builders
from workers.agent.executors.supervisor import directories, lookup
from workers.agent.executors.supervisor.messages import HostInfo

LABELS = {f"swarmd.{kind}-directory": "a" for kind in ("state", "logs", "cache")}


@pytest.mark.parametrize(
    ("state", "cache", "expected"),
    [
        (
            "",
            "",
            ["/home/ann/.local/state/a", "/home/ann/.local/state/log/a", "/home/ann/.cache/a"],
        ),
        ("/state", "/cache", ["/state/a", "/state/log/a", "/cache/a"]),
    ],
)
def test_regular_user_gets_the_xdg_directories(monkeypatch, state, cache, expected):
    monkeypatch.setattr(os, "getuid", lambda: 1000)
    monkeypatch.setenv("HOME", "/home/ann")
    monkeypatch.setenv("XDG_STATE_HOME", state)
    monkeypatch.setenv("XDG_CACHE_HOME", cache)
    values = options.of_service(builders.service(labels=LABELS).spec)
    assert [directory.path for directory in directories.of_service(values)] == expected


@pytest.mark.parametrize(
    ("uid", "variable", "expected"),
    [(1000, "/runtime", "/runtime/a"), (1000, "", "/run/user/1000/a"), (0, "/runtime", "/run/a")],
)
def test_only_a_regular_user_gets_the_xdg_runtime_directory(monkeypatch, uid, variable, expected):
    monkeypatch.setenv("XDG_RUNTIME_DIR", variable)
    values = options.of_service(builders.service(labels={"swarmd.runtime-directory": "a"}).spec)
    host = HostInfo(version="", pid=os.getpid(), uid=uid, boot="", unavailable={})
    assert lookup._runtime_directories(values, host) == [expected]
