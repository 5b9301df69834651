"""A node says whether it carries networks, and why not; a task waits until its own stands."""

import asyncio
import contextlib
from pathlib import Path
from random import Random

import pytest

from swarmd import api
from tests.fakes.clock import FakeClock
from tests.unit.agent.networks.test_desired import NODE, attached, task
from workers.agent.executors.errors import NotReadyError, RejectedError, TemporaryError
from workers.agent.networks.discovery import Discovery
from workers.agent.networks.overlay import driver, kernel
from workers.agent.networks.overlay.desired import VXLAN_IDS
from workers.agent.networks.overlay.driver import OverlayDriver
from workers.agent.networks.overlay.encryption import Encryption
from workers.agent.networks.overlay.kernel import CommandError, Kernel
from workers.agent.networks.overlay.observed import HostState

WEB = task("busybox", "10.0.1.7/24")


class FakeKernel(Kernel):
    """A host without devices that takes every command, or none."""

    def __init__(self, refusal: str = "") -> None:
        self.refusal = refusal
        self.ran: list[str] = []
        self.looks = 0

    async def check_support(self) -> str:
        return ""

    async def inspect(self) -> HostState:
        self.looks += 1
        return HostState()

    async def change_links(self, lines) -> None:
        if self.refusal and lines:
            raise CommandError(self.refusal)
        self.ran += lines

    async def change_peers(self, lines) -> None:
        self.ran += lines

    async def enable_forwarding(self) -> bool:
        return False


class FakeEncryption(Encryption):
    """A host that has what it needs, or not."""

    def __init__(self, refusal: str = "") -> None:
        self.refusal = refusal

    async def describe(self, description) -> None:
        pass

    async def apply(self, wanted, found, size) -> None:
        if self.refusal:
            raise CommandError(self.refusal)


@pytest.fixture
def made(tmp_path: Path, monkeypatch: pytest.MonkeyPatch):
    monkeypatch.setattr(driver.greeting, "announce", lambda *_: None)
    monkeypatch.setattr(driver.firewall, "put", list)

    def make(host: FakeKernel, **given) -> OverlayDriver:
        discovery = Discovery(tmp_path / "discovery", FakeClock(), Random(1))
        given.setdefault("encryption", FakeEncryption())
        one = OverlayDriver("n1", discovery, tmp_path / "attachments", FakeClock(), **given)
        one._kernel = host
        one._taken = lambda: ""
        return one

    return make


async def plugins(one: OverlayDriver) -> list[str]:
    told = api.NodeDescription()
    await one.describe(told)
    return [each.name for each in told.engine.plugins]


async def test_a_node_that_can_says_so_and_one_that_is_to_carry_none_does_not(made):
    assert ["swarmd"] == await plugins(made(FakeKernel()))
    off = made(FakeKernel(), is_off=True)
    assert [] == await plugins(off)
    with pytest.raises(RejectedError, match="--networks off"):
        off.of(WEB)


async def test_without_root_there_is_a_reason(monkeypatch):
    monkeypatch.setattr(kernel.os, "getuid", lambda: 1000)
    assert "it does not run as root" == await Kernel().check_support()


async def test_a_task_waits_until_its_network_stands(made):
    one = made(FakeKernel())
    await one.configure(NODE)
    with pytest.raises(NotReadyError, match="front"):
        one.of(WEB)
    with_network = asyncio.Event()
    one._live, one._changed = lambda: [WEB], with_network.set
    await one._try()
    assert with_network.is_set()
    (joined,) = one.of(WEB)
    assert ("10.0.1.7", "10.0.1.5", 1450) == (joined.address, joined.gateway, joined.mtu)


async def test_what_the_kernel_refuses_is_the_tasks_reason(made):
    one = made(FakeKernel("RTNETLINK answers: File exists"))
    await one.configure(NODE)
    one._live = lambda: [WEB]
    await one._try()
    with pytest.raises(TemporaryError, match="File exists"):
        one.of(WEB)


@pytest.mark.parametrize("refusal", ["", "not installed: wireguard-go"])
async def test_without_encryption_an_encrypted_network_waits_and_no_other(made, refusal):
    hidden = attached("hidden", "10.0.2.5/24", driver_config={"options": {"encrypted": ""}})
    hidden.network.driver_state.options[VXLAN_IDS] = "4098"
    node, web, own = api.Node(), api.Task(), api.NetworkAttachment()
    node.CopyFrom(NODE)
    node.attachments.append(hidden)
    own.CopyFrom(hidden)
    own.addresses[:] = ["10.0.2.7/24"]
    web.CopyFrom(WEB)
    web.networks[0].CopyFrom(own)
    host = FakeKernel()
    one = made(host, encryption=FakeEncryption(refusal))
    await one.configure(node)
    one._live = lambda: [WEB, web]
    await one._try()
    assert one.of(WEB)
    if refusal:
        with pytest.raises(TemporaryError, match=f"network hidden: {refusal}"):
            one.of(web)
        assert not any("4098" in line for line in host.ran), "nothing that could send"
    else:
        assert 1370 == one.of(web)[0].mtu


async def test_a_node_starts_with_the_addresses_that_it_had(made):
    """No manager needs to be there."""
    await made(FakeKernel()).configure(NODE)
    host = FakeKernel()
    again = made(host)
    again._live = lambda: [WEB]
    await again._try()
    assert "address add 10.0.1.5/24 dev sw4097" in host.ran


async def test_what_changes_elsewhere_costs_no_look_at_the_host(made):
    host = FakeKernel()
    one = made(host)
    await one._try()
    assert 0 == host.looks
    await one.configure(NODE)
    one._live = lambda: [WEB]
    for _ in range(3):
        await one._try()
    assert 1 == host.looks


async def test_a_network_goes_as_soon_as_its_last_task_has_ended(made, monkeypatch):
    monkeypatch.setattr(driver, "watch_links", lambda _: contextlib.nullcontext())
    one, live, changed = made(FakeKernel()), [WEB], asyncio.Event()
    await one.configure(NODE)
    running = asyncio.create_task(one.run(lambda: live, changed.set))
    async with asyncio.timeout(60):
        await changed.wait()
        changed.clear()
        live.clear()
        one.look()
        await one._clock.wait_sleepers()
        one._clock.advance(seconds=driver._REST_SECONDS)
        await changed.wait()
    with pytest.raises(NotReadyError):
        one.of(WEB)
    running.cancel()
