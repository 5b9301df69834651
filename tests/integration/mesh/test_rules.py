"""nftables tables and the detection of external changes, tested against the real kernel."""

import asyncio
import socket
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from swarmd.common.clock import SystemClock
from swarmd.system.commands import run, run_async
from tests.support.host.namespaces import enter_network_namespace, in_network_namespace
from tests.support.network.conntrack import remaining_seconds
from tests.support.network.networks import lan
from tests.support.nodes.cluster import wait
from workers.agent.networks.ingress import conntrack, conntrack_timeouts, ruleset
from workers.agent.networks.ingress.plan import Attachment, Peer, Plan, PublishedPort
from workers.common.nftables import rules as module
from workers.common.nftables.rules import ManagedTable
from workers.common.nftables.tables import Elements, Table, render_replace

SYSCTLS = Path("/proc/sys/net/netfilter")


def make_table(ports):
    return Table("managed", {"sw-ports": Elements("inet_service", set(map(str, range(ports))))})


def modifications_after(*tables):
    """Apply the tables in a new network namespace, and return those that needed a repair."""

    async def apply_all():
        rules, modified, repaired = ManagedTable("managed"), asyncio.Event(), []
        watcher = asyncio.create_task(rules.watch(modified.set, SystemClock()))
        for table in tables:
            await rules.apply(table)
            repaired += [table] if modified.is_set() else []
        watcher.cancel()
        await asyncio.wait([watcher])
        return repaired

    with lan() as net, ThreadPoolExecutor(1) as thread:
        thread.submit(enter_network_namespace, f"/run/netns/{net.host().name}").result()
        return thread.submit(asyncio.run, apply_all()).result()


def test_own_changes_are_ignored_even_if_event_buffer_overflows(monkeypatch):
    monkeypatch.setattr(module, "_QUEUE_BYTES", 1 << 16)
    assert [] == modifications_after(make_table(1), make_table(20_000), make_table(20_001))


def test_flush_immediately_after_own_change_is_detected(monkeypatch):
    async def run_then_flush(*command, stdin):
        result = await run_async(*command, stdin=stdin)
        await run_async("nft", "flush", "ruleset")
        return result

    monkeypatch.setattr(module, "run_async", run_then_flush)
    assert [make_table(1)] == modifications_after(make_table(1))


def test_only_closed_connections_of_the_proxy_expire_early():
    with lan() as net, in_network_namespace((host := net.host()).name):
        tasks = ((host.address, 1000),)
        domain = PublishedPort("tcp", 1000, "web", tasks, listen=("127.0.0.1",), replicas=())
        ports = (domain, PublishedPort("tcp", 2000, "other", tasks))
        plan = Plan(Attachment("sw1", Peer(host.address, host.address)), ports=ports)
        timeouts = conntrack_timeouts.build_table(plan, protects_time_wait=False)
        for table in (ruleset.build_table(plan), timeouts):
            run("nft", "-f", "-", stdin=render_replace(table))
        saved = run("nft", "list", "table", timeouts.name)
        run("nft", "--check", "-f", "-", stdin=saved)

        others = [("127.0.0.1", 2000), ("127.93.0.1", 2000), (host.address, 1000)]
        with socket.create_server(("", 1000)) as server:
            for target in (*others, ("127.0.0.1", 1000), ("127.93.0.1", 1000)):
                with socket.create_connection(target), server.accept()[0]:
                    assert remaining_seconds(host, "--state ESTABLISHED")[0] > 24 * 3600
        wait(lambda: len(remaining_seconds(host, "")) == len(others), "the expiry")
        for address, port in others:
            assert remaining_seconds(host, f"-d {address} --dport {port}")[0] > 2


def test_expired_entries_are_freed():
    with lan() as net, in_network_namespace(net.host().name):
        run("nft", "table t { chain c { type filter hook output priority 0; ct state new; }; }")
        (SYSCTLS / "nf_conntrack_udp_timeout").write_text("0")
        with socket.socket(type=socket.SOCK_DGRAM) as client:
            for port in range(1, 2000):
                client.sendto(b"", ("127.0.0.1", port))
        conntrack.free_expired()
        assert int((SYSCTLS / "nf_conntrack_count").read_text()) <= 500


def test_connection_is_open_until_the_server_has_closed_it_too():
    with lan() as net, in_network_namespace(net.host().name):
        run("nft", "table t { chain c { type filter hook output priority 0; ct state new; }; }")
        address = ("127.0.0.2", 1000)
        with socket.create_server(address) as server, socket.create_connection(address) as client:
            with server.accept()[0] as accepted:
                assert conntrack.count_open("127.0.0.2") == 1
                client.shutdown(socket.SHUT_WR)
                assert accepted.recv(1) == b""
                assert conntrack.count_open("127.0.0.2") == 1
            assert client.recv(1) == b""
            assert conntrack.count_open("127.0.0.2") == 0
