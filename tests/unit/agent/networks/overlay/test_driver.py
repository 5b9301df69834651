"""The overlay driver's capability reporting and reconciliation, tested with a fake kernel."""

import asyncio
import contextlib
from ipaddress import IPv4Address, IPv4Network
from pathlib import Path
from unittest.mock import AsyncMock

import pytest

from swarmd import api
from swarmd.common.concurrency import Watched, background
from swarmd.rules.scheduling.node_problems import ProblemKind
from swarmd.system.commands import CommandError
from tests.fakes.clock import FakeClock
from tests.unit.agent.networks.overlays import NODE, attachment, task
from workers.agent.common.problems import Problems
from workers.agent.executors.errors import NotReadyError, RejectedError, TemporaryError
from workers.agent.networks.host import NetworkHost
from workers.agent.networks.isolation.packet_filter import PacketFilter
from workers.agent.networks.overlay import driver, firewall, keeper, kernel
from workers.agent.networks.overlay.desired import VXLAN_IDS
from workers.agent.networks.overlay.driver import OverlayDriver
from workers.agent.networks.overlay.encryption import Encryption
from workers.agent.networks.overlay.kernel import Kernel
from workers.agent.networks.overlay.observed import HostState
from workers.agent.networks.view import RoutingView

WEB = task("busybox", "10.0.1.7/24")

STOPPING = api.Task(
    id=WEB.id, spec=WEB.spec, networks=WEB.networks, desired_state=api.TaskState.SHUTDOWN
)


class FakeKernel(Kernel):
    """A host without devices that records commands, or fails them with `error`."""

    def __init__(self, error: str = "") -> None:
        self.error = error
        self.commands: list[str] = []
        self.inspections = 0
        self.state = HostState()

    def lock(self) -> str:
        return ""

    async def check_support(self) -> str:
        return ""

    async def inspect(self) -> HostState:
        self.inspections += 1
        return self.state

    async def change_links(self, lines) -> None:
        if self.error and lines:
            raise CommandError(self.error)
        self.commands += lines

    async def prefer_subnets(self, subnets) -> None:
        self.preferred = list(map(str, subnets))

    async def change_peers(self, lines) -> None:
        self.commands += lines


class FakeFilter(PacketFilter):
    error = ""

    async def apply(self, policy, tasks) -> None:
        if self.error:
            raise CommandError(self.error)
        self.policy = policy


class FakeEncryption(Encryption):
    """A WireGuard setup that succeeds, or fails with `error`."""

    def __init__(self, error: str = "") -> None:
        self.error = error

    async def describe(self, description) -> None:
        pass

    async def apply(self, tunnel, state, mtu) -> None:
        if self.error:
            raise CommandError(self.error)


@pytest.fixture
def make_driver(tmp_path: Path, monkeypatch: pytest.MonkeyPatch):
    monkeypatch.setattr(kernel.arp, "announce", lambda *_: None)
    monkeypatch.setattr(firewall.DockerFirewall, "set_needed", AsyncMock())
    monkeypatch.setattr(keeper.ConnectionKeeper, "apply", AsyncMock())

    def make(host: FakeKernel, **options) -> OverlayDriver:
        view = Watched(RoutingView(is_known=True))
        options.setdefault("encryption", FakeEncryption())
        options.setdefault("problems", Problems())
        overlay = OverlayDriver(
            "n1", view, tmp_path / "attachments", FakeClock(), host=NetworkHost(), **options
        )
        overlay._kernel = host
        overlay._filter = FakeFilter(tmp_path)
        return overlay

    return make


async def plugins(overlay: OverlayDriver) -> list[str]:
    description = api.NodeDescription()
    await overlay.describe(description)
    return [plugin.name for plugin in description.engine.plugins]


async def test_overlay_support_is_advertised_unless_disabled(make_driver):
    assert ["swarmd"] == await plugins(make_driver(FakeKernel()))
    disabled = make_driver(FakeKernel(), disabled=True)
    assert [] == await plugins(disabled)
    with pytest.raises(RejectedError, match="--networks off"):
        disabled.task_networks(WEB)


async def test_overlay_requires_root(monkeypatch):
    monkeypatch.setattr(kernel.os, "getuid", lambda: 1000)
    assert "swarmd is not running as root" == await Kernel().check_support()


async def test_task_waits_until_network_is_ready(make_driver):
    overlay = make_driver(FakeKernel())
    await overlay.configure(NODE)
    with pytest.raises(NotReadyError, match="front"):
        overlay.task_networks(WEB)
    changed = asyncio.Event()
    overlay._active_tasks, overlay._on_change = lambda: [WEB], changed.set
    await overlay._loop._run_pass()
    assert changed.is_set()
    (joined,) = overlay.task_networks(WEB)
    assert ("10.0.1.7", "10.0.1.5", 1450) == (joined.address, joined.gateway, joined.mtu)


async def test_task_waits_for_the_new_address_of_a_reattached_node(make_driver):
    overlay = make_driver(FakeKernel())
    await overlay.configure(NODE)
    overlay._active_tasks = lambda: [WEB]
    await overlay._loop._run_pass()
    reattached = api.Node(id=NODE.id, attachments=NODE.attachments)
    reattached.attachments[0].addresses[0] = "10.0.1.9/24"
    for node in (api.Node(id=NODE.id), reattached):
        await overlay.configure(node)
        with pytest.raises(NotReadyError, match="front"):
            overlay.task_networks(WEB)
    await overlay._loop._run_pass()
    assert "10.0.1.9" == overlay.task_networks(WEB)[0].gateway


@pytest.mark.parametrize(("step", "can_join"), [("inspect", True), ("change_links", False)])
async def test_task_never_joins_a_network_that_is_being_removed(make_driver, step, can_join):
    host, active, joined = FakeKernel(), [STOPPING], []
    overlay = make_driver(host)
    await overlay.configure(NODE)
    overlay._active_tasks = lambda: active
    await overlay._loop._run_pass()
    active.clear()
    original = getattr(host, step)

    async def start_task(*args):
        active.append(WEB)
        with contextlib.suppress(NotReadyError):
            joined.extend(overlay.task_networks(WEB))
        return await original(*args)

    setattr(host, step, start_task)
    await overlay._loop._run_pass()
    assert can_join == bool(joined) == bool(overlay._installed)
    assert len(overlay._installed) == len(overlay._mtus)


async def test_network_of_a_crashed_task_is_kept_for_its_replacement(make_driver):
    host, active = FakeKernel(), [WEB]
    overlay = make_driver(host)
    await overlay.configure(NODE)
    overlay._active_tasks = lambda: active
    await overlay._loop._run_pass()
    active.clear()
    assert 1 == await overlay._loop._run_pass() == host.inspections
    assert overlay.task_networks(WEB)
    overlay._clock.advance(seconds=1)
    await overlay._loop._run_pass()
    assert not overlay._installed


@pytest.mark.parametrize(("seconds", "error"), [(1, ""), (120, "still unreachable")])
async def test_bridge_is_kept_while_the_engine_restarts(make_driver, seconds, error):
    active, problems = [STOPPING], Problems()
    overlay = make_driver(FakeKernel(), problems=problems)
    await overlay.configure(NODE)
    overlay._active_tasks = lambda: active
    await overlay._loop._run_pass()
    problems.set(ProblemKind.CONTAINERS, "unreachable")
    active.clear()
    await overlay._loop._run_pass()
    assert overlay._installed
    overlay._clock.advance(seconds=seconds)
    problems.set(ProblemKind.CONTAINERS, error)
    await overlay._loop._run_pass()
    assert not overlay._installed


async def test_container_waits_for_its_isolation_rules(make_driver):
    overlay = make_driver(FakeKernel())
    await overlay.configure(NODE)
    overlay._active_tasks, overlay._filter.error = lambda: [WEB], "syntax error"
    with pytest.raises(NotReadyError):
        overlay.require_isolation(WEB)
    await overlay._loop._run_pass()
    with pytest.raises(TemporaryError, match="cannot install isolation rules: syntax error"):
        overlay.require_isolation(WEB)
    overlay._filter.error = ""
    await overlay._loop._run_pass()
    overlay.require_isolation(WEB)


@pytest.mark.parametrize("shared_error", [None, CommandError("syntax error")])
async def test_starting_processes_share_a_later_update_of_the_filter(
    make_driver, monkeypatch, shared_error
):
    monkeypatch.setattr(driver, "is_isolated", lambda _: True)
    overlay, active, updates = make_driver(FakeKernel()), [WEB], []
    await overlay.configure(NODE)
    overlay._active_tasks = lambda: active
    await overlay._loop._run_pass()

    async def apply(policy, tasks) -> None:
        updates.append(len(tasks))
        await asyncio.sleep(0)
        if shared_error and len(updates) == 2:
            raise shared_error

    async def start() -> None:
        active.append(WEB)
        await overlay.update_filter(WEB)

    overlay._filter.apply = apply
    results = await asyncio.gather(*(start() for _ in range(9)), return_exceptions=True)
    assert ([2, 10, 10] if shared_error else [2, 10]) == updates
    assert bool(shared_error) == sum(isinstance(item, TemporaryError) for item in results)


async def test_failed_inspection_is_reported_before_any_network_exists(make_driver):
    async def fail():
        raise CommandError("cannot run ip")

    overlay = make_driver(FakeKernel())
    await overlay.configure(NODE)
    overlay._active_tasks, overlay._kernel.inspect = lambda: [WEB], fail
    await overlay._loop._run_pass()
    assert "cannot run ip" == overlay._loop.error
    with pytest.raises(TemporaryError, match="cannot run ip"):
        overlay.task_networks(WEB)


async def test_kernel_error_is_reported_to_task(make_driver):
    overlay = make_driver(FakeKernel("RTNETLINK answers: File exists"))
    await overlay.configure(NODE)
    overlay._active_tasks = lambda: [WEB]
    await overlay._loop._run_pass()
    with pytest.raises(TemporaryError, match="File exists"):
        overlay.task_networks(WEB)


@pytest.mark.parametrize("error", ["", "not installed: wireguard-go"])
async def test_encryption_failure_blocks_only_encrypted_networks(make_driver, error):
    private = attachment("private", "10.0.2.5/24", driver_config={"options": {"encrypted": ""}})
    private.network.driver_state.options[VXLAN_IDS] = "4098"
    node, web, task_attachment = api.Node(), api.Task(), api.NetworkAttachment()
    node.CopyFrom(NODE)
    node.attachments.append(private)
    task_attachment.CopyFrom(private)
    task_attachment.addresses[:] = ["10.0.2.7/24"]
    web.CopyFrom(WEB)
    web.id = "other"
    web.networks[0].CopyFrom(task_attachment)
    host = FakeKernel()
    overlay = make_driver(host, encryption=FakeEncryption(error))
    await overlay.configure(node)
    overlay._active_tasks = lambda: [WEB, web]
    await overlay._loop._run_pass()
    assert overlay.task_networks(WEB)
    if error:
        with pytest.raises(TemporaryError, match=f"network private: {error}"):
            overlay.task_networks(web)
        assert not any("4098" in line for line in host.commands), "no device may be created"
    else:
        assert 1370 == overlay.task_networks(web)[0].mtu


async def test_network_that_would_hide_a_route_is_refused(make_driver):
    host = FakeKernel()
    host.state = HostState(routes={IPv4Network("10.0.0.0/16"): "tun0"})
    await make_driver(host).configure(NODE)
    overlay = make_driver(host)
    overlay._active_tasks = lambda: [WEB]
    await overlay._loop._run_pass()
    with pytest.raises(TemporaryError, match=r"route to 10\.0\.0\.0/16 on tun0"):
        overlay.task_networks(WEB)


async def test_network_that_would_hide_the_name_server_is_refused(make_driver):
    host = FakeKernel()
    host.state = HostState(name_servers=frozenset({IPv4Address("10.0.1.2")}))
    overlay = make_driver(host)
    await overlay.configure(NODE)
    overlay._active_tasks = lambda: [WEB]
    await overlay._loop._run_pass()
    assert "overlaps the host's name server 10.0.1.2" in overlay._loop.error
    assert [] == host.commands


@pytest.mark.parametrize(
    ("route", "preferred"), [("10.0.0.0/16", ["10.0.1.0/24"]), ("10.0.1.0/25", [])]
)
async def test_joined_network_returns_after_a_boot_with_a_new_route(make_driver, route, preferred):
    for routes in ({}, {IPv4Network(route): "tun0"}):
        host = FakeKernel()
        host.state = HostState(routes=routes)
        overlay = make_driver(host)
        await overlay.configure(NODE)
        overlay._active_tasks = lambda: [WEB]
        await overlay._loop._run_pass()
        assert overlay.task_networks(WEB)
    assert preferred == host.preferred


async def test_network_from_older_release_may_overlap_a_route(make_driver, tmp_path):
    (tmp_path / "attachments").write_bytes(NODE.SerializeToString())
    host = FakeKernel()
    host.state = HostState(routes={IPv4Network("10.0.0.0/16"): "tun0"})
    overlay = make_driver(host)
    overlay._active_tasks = lambda: [WEB]
    await overlay._loop._run_pass()
    assert overlay.task_networks(WEB)


async def test_unknown_data_path_address_is_reported_to_task(make_driver):
    overlay = make_driver(FakeKernel(), data_path="eth9")
    await overlay.configure(NODE)
    overlay._active_tasks = lambda: [WEB]
    await overlay._loop._run_pass()
    with pytest.raises(TemporaryError, match="--data-path-addr eth9 is not an address"):
        overlay.task_networks(WEB)


async def test_addresses_are_restored_without_manager(make_driver):
    await make_driver(FakeKernel()).configure(NODE)
    host = FakeKernel()
    restarted = make_driver(host)
    restarted._active_tasks = lambda: [WEB]
    await restarted._loop._run_pass()
    assert "address add 10.0.1.5/24 dev sw4097" in host.commands


async def test_host_is_not_inspected_if_desired_state_is_unchanged(make_driver):
    host = FakeKernel()
    overlay = make_driver(host)
    await overlay._loop._run_pass()
    assert 0 == host.inspections
    await overlay.configure(NODE)
    overlay._active_tasks = lambda: [WEB]
    for _ in range(3):
        await overlay._loop._run_pass()
    assert 1 == host.inspections


async def test_network_is_removed_when_last_task_exits(make_driver, monkeypatch):
    monkeypatch.setattr(NetworkHost, "watch_links", lambda *_: contextlib.nullcontext())
    overlay, active, changed = make_driver(FakeKernel()), [STOPPING], asyncio.Event()
    await overlay.configure(NODE)
    running = asyncio.create_task(overlay.run(lambda: active, changed.set))
    async with asyncio.timeout(60):
        await changed.wait()
        changed.clear()
        active.clear()
        overlay.wake()
        await overlay._clock.wait_sleepers(2)  # the driver and the firewall pause
        overlay._clock.advance(seconds=driver._DEBOUNCE_SECONDS)
        await changed.wait()
    with pytest.raises(NotReadyError):
        overlay.task_networks(WEB)
    running.cancel()


async def test_failed_first_inspection_is_retried_without_an_event(make_driver):
    host = FakeKernel()
    host.inspect = AsyncMock(side_effect=[CommandError("cannot run ip"), host.state])
    overlay = make_driver(host)
    await overlay.configure(NODE)
    overlay._active_tasks = lambda: [WEB]
    async with asyncio.timeout(60), background(overlay._loop.run()):
        while not overlay._installed:
            await overlay._clock.wait_sleepers()
            overlay._clock.advance(seconds=0.1)
    assert 2 == host.inspect.await_count
