"""A node has one key for its life, and says what its host lacks for encrypted networks."""

from pathlib import Path

import pytest

from swarmd import api
from tests.unit.agent.networks.test_wireguard import tunnel
from workers.agent.networks.overlay import encryption
from workers.agent.networks.overlay.encryption import Encryption
from workers.agent.networks.overlay.kernel import CommandError
from workers.agent.networks.overlay.observed import HostState


async def told(one: Encryption) -> tuple[str, str]:
    description = api.NodeDescription()
    await one.describe(description)
    (plugin,) = description.engine.plugins
    return plugin.type, plugin.name


@pytest.fixture
def host(monkeypatch: pytest.MonkeyPatch) -> set[str]:
    """The programs that it has, with `kernel` for a kernel that has WireGuard."""
    there = {"wg", "wireguard-go"}
    monkeypatch.setattr(encryption.shutil, "which", lambda name: name if name in there else None)
    monkeypatch.setattr(encryption, "_is_in_kernel", lambda: "kernel" in there)
    monkeypatch.setattr(encryption, "_TUN", Path("/dev/null"))
    monkeypatch.setattr(encryption, "_IPV6", Path("/dev/null"))
    return there


async def test_a_key_is_kept_and_private(tmp_path, host):
    file = tmp_path / "key"
    kind, key = await told(Encryption("n1", file))
    assert ("WireGuard", 44) == (kind, len(key))
    assert 0o600 == file.stat().st_mode & 0o777
    assert key not in file.read_text()
    assert (kind, key) == await told(Encryption("n1", file))


async def test_a_key_that_cannot_be_read_is_made_anew(tmp_path, host):
    file = tmp_path / "key"
    file.write_text("half of")
    one = Encryption("n1", file)
    assert "WireGuard" == (await told(one))[0]
    assert "half of" not in file.read_text()


@pytest.mark.parametrize(
    ("there", "lacks"),
    [
        ({"wg"}, "wireguard-go"),
        ({"kernel"}, "wireguard-tools"),
        (set(), "wireguard-tools, wireguard-go"),
    ],
)
async def test_what_is_not_installed_is_named_until_it_is(tmp_path, host, there, lacks):
    host.intersection_update(there)
    host.update(there)
    one = Encryption("n1", tmp_path / "key")
    assert ("NoWireGuard", f"not installed: {lacks}") == await told(one)
    with pytest.raises(CommandError, match=f"cannot encrypt: not installed: {lacks}"):
        await one.apply(tunnel(), HostState(), 1440)
    host.update({"wg", "wireguard-go"})
    assert "WireGuard" == (await told(one))[0]


async def test_a_kernel_without_ipv6_is_named(tmp_path, host, monkeypatch):
    monkeypatch.setattr(encryption, "_IPV6", tmp_path / "none")
    assert "ipv6.disable=1" in (await told(Encryption("n1", tmp_path / "key")))[1]
