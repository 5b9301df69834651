"""WireGuard key storage and the reporting of missing prerequisites."""

from pathlib import Path

import pytest

from swarmd import api
from swarmd.system.commands import CommandError
from tests.unit.agent.networks.overlays import tunnel
from workers.agent.networks.overlay import encryption
from workers.agent.networks.overlay.encryption import Encryption
from workers.agent.networks.overlay.observed import HostState


async def advertised_plugin(wireguard: Encryption) -> tuple[str, str]:
    description = api.NodeDescription()
    await wireguard.describe(description)
    (plugin,) = description.engine.plugins
    return plugin.type, plugin.name


@pytest.fixture
def host(monkeypatch: pytest.MonkeyPatch) -> set[str]:
    """Return the mutable set of installed programs. "kernel" means in-kernel WireGuard."""
    installed = {"wg", "wireguard-go"}
    monkeypatch.setattr(
        encryption.shutil, "which", lambda name: name if name in installed else None
    )
    monkeypatch.setattr(encryption, "_is_in_kernel", lambda: "kernel" in installed)
    monkeypatch.setattr(encryption, "_TUN", Path("/dev/null"))
    monkeypatch.setattr(encryption, "_IPV6", Path("/dev/null"))
    return installed


async def test_key_is_persistent_and_private(tmp_path, host):
    file = tmp_path / "key"
    kind, key = await advertised_plugin(Encryption("n1", file))
    assert ("WireGuard", 44) == (kind, len(key))
    assert 0o600 == file.stat().st_mode & 0o777
    assert key not in file.read_text()
    assert (kind, key) == await advertised_plugin(Encryption("n1", file))


async def test_invalid_key_is_replaced(tmp_path, host):
    file = tmp_path / "key"
    file.write_text("half of")
    wireguard = Encryption("n1", file)
    assert "WireGuard" == (await advertised_plugin(wireguard))[0]
    assert "half of" not in file.read_text()


@pytest.mark.parametrize(
    ("installed", "missing"),
    [
        ({"wg"}, "wireguard-go"),
        ({"kernel"}, "wireguard-tools"),
        (set(), "wireguard-tools, wireguard-go"),
    ],
)
async def test_missing_packages_are_reported_until_installed(tmp_path, host, installed, missing):
    host.intersection_update(installed)
    host.update(installed)
    wireguard = Encryption("n1", tmp_path / "key")
    assert ("NoWireGuard", f"not installed: {missing}") == await advertised_plugin(wireguard)
    with pytest.raises(CommandError, match=f"encryption is unavailable: not installed: {missing}"):
        await wireguard.apply(tunnel(), HostState(), 1440)
    host.update({"wg", "wireguard-go"})
    assert "WireGuard" == (await advertised_plugin(wireguard))[0]


async def test_disabled_ipv6_is_reported(tmp_path, host, monkeypatch):
    monkeypatch.setattr(encryption, "_IPV6", tmp_path / "none")
    assert "ipv6.disable=1" in (await advertised_plugin(Encryption("n1", tmp_path / "key")))[1]
