"""What a host process has to itself: a port that its node chose, and a resolv.conf."""

import socket
from pathlib import Path
from random import Random

import pytest

from workers.agent.executors.errors import TemporaryError
from workers.agent.executors.supervisor import resolver
from workers.agent.executors.supervisor.port_allocator import PortAllocator


def test_each_task_gets_another_port_and_a_later_agent_knows_it(tmp_path: Path) -> None:
    ports = PortAllocator(tmp_path, Random(0))
    chosen = {name: ports.allocate(tmp_path / name) for name in "abcdef"}
    assert len(chosen) == len(set(chosen.values()))
    later = PortAllocator(tmp_path, Random(0))
    assert chosen == {name: later.allocate(tmp_path / name) for name in chosen}
    assert later.allocate(tmp_path / "g") not in chosen.values()


def test_a_port_that_somebody_listens_on_is_not_chosen(tmp_path: Path) -> None:
    with socket.create_server(("127.0.0.1", 0)) as busy:
        number = busy.getsockname()[1]
        ports = PortAllocator(tmp_path, Random(0), range(number, number + 1))
        with pytest.raises(TemporaryError, match="is free on this node"):
            ports.allocate(tmp_path / "a")
    assert number == ports.allocate(tmp_path / "a")


def test_the_hosts_search_list_stays_and_its_servers_do_not() -> None:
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
