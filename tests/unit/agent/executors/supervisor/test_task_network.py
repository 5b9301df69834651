"""Tests for the port allocation and resolver configuration of host processes."""

import socket
from pathlib import Path
from random import Random

import pytest

from swarmd.state.state_dir import StateDir
from swarmd.state.task_dirs import TaskDirs
from tests.support.host.ports import free_port
from workers.agent.executors.errors import TemporaryError
from workers.agent.executors.supervisor import resolver
from workers.agent.executors.supervisor.port_allocator import PortAllocator


def task_dirs(root: Path) -> TaskDirs:
    StateDir(root).make()
    return TaskDirs(StateDir(root))


def test_ports_are_unique_and_survive_a_restart(tmp_path: Path) -> None:
    ports = PortAllocator(task_dirs(tmp_path), Random(0))
    allocated = {name: ports.allocate(name) for name in "abcdef"}
    assert len(allocated) == len(set(allocated.values()))
    restarted = PortAllocator(task_dirs(tmp_path), Random(0))
    assert allocated == {name: restarted.allocate(name) for name in allocated}
    assert restarted.allocate("g") not in allocated.values()


def test_port_in_use_is_not_allocated(tmp_path: Path) -> None:
    port = free_port()
    with socket.create_server(("127.0.0.1", port)):
        ports = PortAllocator(task_dirs(tmp_path), Random(0), range(port, port + 1))
        with pytest.raises(TemporaryError, match=r"no free port in the range \d+-\d+$"):
            ports.allocate("a")
    assert port == ports.allocate("a")


def test_resolv_conf_replaces_only_the_nameservers() -> None:
    text = resolver.render(
        "127.83.1.2", "nameserver 10.0.0.1\nsearch example.com\noptions rotate\n"
    )
    assert [
        "nameserver 127.83.1.2",
        "search example.com",
        "options rotate",
        "options ndots:0 timeout:2 attempts:5",
    ] == text.splitlines()


@pytest.mark.parametrize(
    ("host", "task"),
    [
        ("files resolve [!UNAVAIL=return] dns", "files dns resolve [!UNAVAIL=return]"),
        (
            "mymachines resolve [!UNAVAIL=return] files myhostname dns",
            "mymachines files dns resolve [!UNAVAIL=return] myhostname",
        ),
        ("files", "files dns"),
        ("files  mdns4 [NOTFOUND=return] dns", "files  mdns4 [NOTFOUND=return] dns"),
        ("files dns # resolve", "files dns # resolve"),
    ],
)
def test_dns_is_queried_before_systemd_resolved(host: str, task: str) -> None:
    nsswitch = "passwd: files systemd\nhosts: {}\nnetworks: files\n"
    assert resolver.prefer_dns(nsswitch.format(host)) == nsswitch.format(task)


def test_nscd_is_bypassed_without_changing_the_search_list(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(resolver, "RESOLV_CONF", tmp_path / "resolv.conf")
    monkeypatch.setattr(resolver, "_NSCD_SOCKET", tmp_path / "socket")
    resolver.RESOLV_CONF.write_text("domain old.example\nsearch a.example b.example\n")
    assert resolver.environment() == {}
    (tmp_path / "socket").touch()
    assert resolver.environment() == {"LOCALDOMAIN": "a.example b.example"}
