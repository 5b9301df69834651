"""Installation commands and hints for each Linux distribution."""

import platform
import subprocess
import sys

import pytest

from swarmd.system import distribution
from swarmd.system.distribution import ETCD_RELEASES, has_package, install_hint, ntp_hint

DEBIAN_11 = {"ID": "debian", "VERSION_CODENAME": "bullseye"}
DEBIAN_12 = {"ID": "debian", "VERSION_CODENAME": "bookworm"}
UBUNTU_22 = {"ID": "ubuntu", "ID_LIKE": "debian", "VERSION_CODENAME": "jammy"}
UBUNTU_24 = {"ID": "ubuntu", "ID_LIKE": "debian", "VERSION_CODENAME": "noble"}
MINT_21 = {"ID": "linuxmint", "ID_LIKE": "ubuntu debian", "UBUNTU_CODENAME": "jammy"}
FEDORA = {"ID": "fedora"}
RHEL = {"ID": "rhel", "ID_LIKE": "fedora"}
ROCKY = {"ID": "rocky", "ID_LIKE": "rhel centos fedora"}
AMAZON = {"ID": "amzn", "ID_LIKE": "fedora"}
LEAP = {"ID": "opensuse-leap", "ID_LIKE": "suse opensuse"}
ARCH = {"ID": "arch"}
UNKNOWN = {"ID": "nixos"}


@pytest.mark.parametrize(
    ("release", "command"),
    [
        *((release, "apt-get install iproute2") for release in (DEBIAN_12, UBUNTU_22, MINT_21)),
        *((release, "dnf install iproute") for release in (FEDORA, RHEL, ROCKY, AMAZON)),
        (LEAP, "zypper install iproute2"),
        (ARCH, "pacman -S iproute2"),
    ],
)
def test_command_uses_the_package_manager_of_the_distribution(release, command):
    expected = f"{command} nftables wireguard-tools"
    assert expected == install_hint("ip", "bridge", "nft", "wg", release=release)


@pytest.mark.parametrize(
    ("release", "hint"),
    [
        (DEBIAN_12, "apt-get install etcd-server && systemctl disable --now etcd"),
        (UBUNTU_24, "apt-get install etcd-server && systemctl disable --now etcd"),
        (FEDORA, "dnf install etcd"),
    ],
)
def test_supported_etcd_package_is_used(release, hint):
    assert has_package("etcd", release=release)
    assert hint == install_hint("etcd", release=release)


@pytest.mark.parametrize(
    "release", [DEBIAN_11, UBUNTU_22, MINT_21, RHEL, ROCKY, AMAZON, LEAP, ARCH, UNKNOWN]
)
def test_old_or_missing_etcd_package_is_not_suggested(release):
    assert not has_package("etcd", release=release)
    hint = install_hint("etcd", release=release)
    assert f"download etcd from {ETCD_RELEASES} and put it on PATH" == hint


def test_hint_combines_packages_and_download():
    hint = install_hint("etcd", "nft", "ip", release=ROCKY)
    assert hint.startswith("dnf install iproute nftables; then download etcd from ")


@pytest.mark.parametrize("release", [UNKNOWN, {}])
def test_unknown_distribution_gets_neutral_hints(release):
    assert not has_package("ip", release=release)
    hint = install_hint("ip", "nft", release=release)
    assert "install ip, nft with this system's package manager" == hint
    assert "run an NTP client, such as chrony" == ntp_hint(release=release)


def test_ntp_hint_names_the_service_of_the_distribution():
    assert "dnf install chrony && systemctl enable --now chronyd" == ntp_hint(release=ROCKY)
    assert "systemd-timesyncd" in ntp_hint(release=UBUNTU_24)


def test_host_without_os_release_is_unknown(monkeypatch, tmp_path):
    monkeypatch.setattr(platform, "freedesktop_os_release", (tmp_path / "os-release").read_text)
    assert install_hint("ip", release=UNKNOWN) == install_hint("ip")


def test_module_reads_this_host_with_only_the_standard_library():
    code = "import runpy, sys; print(runpy.run_path(sys.argv[1])['install_hint']('ip'))"
    command = [sys.executable, "-I", "-S", "-c", code, distribution.__file__]
    hint = install_hint("ip", release=platform.freedesktop_os_release())
    assert f"{hint}\n" == subprocess.check_output(command, text=True)
