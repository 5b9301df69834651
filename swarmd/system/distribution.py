"""Choose the commands that install programs on this host's Linux distribution.

Each function takes the fields of os-release(5) as `release`, and reads this host's by default.
"""

import platform
from collections.abc import Mapping
from dataclasses import dataclass, replace
from typing import Final

ETCD_RELEASES: Final = "https://github.com/etcd-io/etcd/releases"

OsRelease = Mapping[str, str]


@dataclass(frozen=True, slots=True)
class _Distribution:
    install: str
    iproute: str = "iproute2"
    etcd: str | None = None
    """The package, if the default repositories are known to have a supported version."""
    enable_ntp: str = "timedatectl set-ntp true"

    def package(self, program: str) -> str | None:
        return {
            "ip": self.iproute,
            "bridge": self.iproute,
            "nft": "nftables",
            "unshare": "util-linux",
            "wg": "wireguard-tools",
            "etcd": self.etcd,
        }.get(program)


_APT: Final = _Distribution(
    "apt-get install",
    etcd="etcd-server",
    enable_ntp="apt-get install systemd-timesyncd && timedatectl set-ntp true",
)
_DNF: Final = _Distribution(
    "dnf install",
    iproute="iproute",
    enable_ntp="dnf install chrony && systemctl enable --now chronyd",
)
_ZYPPER: Final = _Distribution(
    "zypper install",
    enable_ntp="zypper install chrony && systemctl enable --now chronyd",
)
_BY_ID: Final = {"fedora": replace(_DNF, etcd="etcd")}
# These also apply to ID_LIKE. RHEL and Amazon Linux are like Fedora, but do not have its etcd.
_BY_FAMILY: Final = {
    "debian": _APT,
    "ubuntu": _APT,
    "fedora": _DNF,
    "rhel": _DNF,
    "suse": _ZYPPER,
    "sles": _ZYPPER,
    "arch": _Distribution("pacman -S"),
}
# Releases with etcd 3.3 or older. Derivatives have their own version numbers, but name their base.
_OLD_ETCD_CODENAMES: Final = frozenset({"buster", "bullseye", "bionic", "focal", "jammy"})
_CODENAME_FIELDS: Final = ("VERSION_CODENAME", "UBUNTU_CODENAME", "DEBIAN_CODENAME")


def has_package(program: str, *, release: OsRelease | None = None) -> bool:
    """Return whether the distribution is known to have a suitable package for a program."""
    distribution = _identify(release)
    return distribution is not None and distribution.package(program) is not None


def install_hint(*programs: str, release: OsRelease | None = None) -> str:
    """Return one line of instructions for installing the programs: a command, if there is one."""
    distribution = _identify(release)
    found = {name: distribution.package(name) if distribution else None for name in programs}
    packages = sorted(set(filter(None, found.values())))
    unavailable = [name for name, package in found.items() if package is None]
    steps = []
    if distribution and packages:
        # swarmd starts its own etcd, and Debian's package starts another one.
        disable = " && systemctl disable --now etcd" if _APT.etcd in packages else ""
        steps.append(f"{distribution.install} {' '.join(packages)}{disable}")
    if others := [program for program in unavailable if program != "etcd"]:
        steps.append(f"install {', '.join(others)} with this system's package manager")
    if "etcd" in unavailable:
        steps.append(f"download etcd from {ETCD_RELEASES} and put it on PATH")
    return "; then ".join(steps) or "no programs need to be installed"


def ntp_hint(*, release: OsRelease | None = None) -> str:
    """Return one line of instructions for synchronizing the clock."""
    distribution = _identify(release)
    return distribution.enable_ntp if distribution else "run an NTP client, such as chrony"


def _identify(release: OsRelease | None) -> _Distribution | None:
    if release is None:
        try:
            release = platform.freedesktop_os_release()
        except (OSError, UnicodeDecodeError):
            return None
    name = release.get("ID", "")
    names = [name, *release.get("ID_LIKE", "").split()]
    distribution = _BY_ID.get(name) or next(filter(None, map(_BY_FAMILY.get, names)), None)
    if distribution and not _OLD_ETCD_CODENAMES.isdisjoint(map(release.get, _CODENAME_FIELDS)):
        return replace(distribution, etcd=None)
    return distribution
