"""Build the disk image of a minimal Debian 12 guest that needs no network.

The image has no Python and no swarmd. It has local apt and pip repositories instead, so
`deploy/install` does the same work in the guest as on a new host. The wheels are those of the
host's architecture; a guest of another one can install only the package or the bundle.
"""

import contextlib
import hashlib
import platform
import shutil
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

from tests.support.debian import bootstrap
from tests.support.paths import ROOT
from tests.support.versions.releases import LAST_RELEASE
from tests.vm.architectures import Architecture

_LOCK = "deploy/locked.txt"
_BINFMT = Path("/proc/sys/fs/binfmt_misc")
_INSTALLED = "systemd-sysv,udev,dbus,libpam-systemd,kmod,procps,tiny-initramfs,busybox,redis-tools"
_AVAILABLE = (
    "python3 python3-venv iproute2 nftables netbase etcd-server wireguard-tools needrestart"
    " redis-server memcached nginx-light postgresql"
)

# Reads one base64-encoded script per line and replies with its exit status and output.
_COMMAND_SERVER = """#!/bin/bash
until [ -e /dev/virtio-ports/commands ]; do sleep 0.1; done
exec <>/dev/virtio-ports/commands >&0
echo booted
while read -r script; do
  base64 -d <<<"$script" >/run/command
  bash -e /run/command </dev/null >/run/command.out 2>&1
  echo "$? $(base64 -w0 /run/command.out)"
done
"""
_FILES = {
    "usr/local/sbin/command-server": _COMMAND_SERVER,
    "etc/systemd/system/command-server.service": (
        "[Service]\nUser=root\nExecStart=/bin/bash /usr/local/sbin/command-server\n"
        "[Install]\nWantedBy=multi-user.target\n"
    ),
    "etc/systemd/network/lan.netdev": "[NetDev]\nName=lan\nKind=dummy\n",
    "etc/systemd/network/lan.network": (
        "[Match]\nName=lan\n[Network]\nAddress=192.0.2.2/24\nGateway=192.0.2.1\n"
    ),
    "etc/fstab": "/dev/vda / ext4 defaults 0 1\n",
    "etc/hostname": "guest\n",
    "etc/hosts": "127.0.0.1 localhost guest\n",
    "etc/resolv.conf": "",
    "etc/pip.conf": "[global]\nno-index = true\nfind-links = /srv/wheels\n",
}


def build(cache: Path, architecture: Architecture) -> Path:
    """Return a directory with disk.img, vmlinuz and initrd.img, building it if necessary."""
    previous = ["git", "-C", ROOT, "show", f"{LAST_RELEASE}:{_LOCK}"]
    locks = ((ROOT / _LOCK).read_bytes(), subprocess.check_output(previous))
    digest = hashlib.sha256(b"".join((Path(__file__).read_bytes(), *locks)))
    image = cache / f"{architecture.debian_name}-{digest.hexdigest()[:12]}"
    if (image / "disk.img").exists():
        return image
    shutil.rmtree(image, ignore_errors=True)
    tree = image / "tree"
    tree.mkdir(parents=True)
    with _emulating(architecture.machine):
        _install_system(tree, architecture.debian_name)
    download = [sys.executable, "-m", "pip", "download", "--quiet", "--only-binary=:all:"]
    for lock in locks:
        (image / "locked.txt").write_bytes(lock)
        _run(*download, "--no-deps", "-r", image / "locked.txt", "-d", tree / "srv/wheels")
    shutil.move(tree / "initrd", image / "initrd.img")
    shutil.copy(tree / "vmlinuz", image / "vmlinuz")
    _run("mke2fs", "-q", "-t", "ext4", "-d", tree, image / "disk.new", "4G")
    (image / "disk.new").rename(image / "disk.img")
    shutil.rmtree(tree)
    return image


def _install_system(tree: Path, architecture: str) -> None:
    installed = f"{_INSTALLED},linux-image-cloud-{architecture}"
    bootstrap(
        tree, "bookworm", installed=installed, available=_AVAILABLE, architecture=architecture
    )
    for name, content in _FILES.items():
        (tree / name).write_text(content)
    # Debian's redis-server package only adds this link and a unit that would compete for the port.
    (tree / "usr/bin/redis-server").symlink_to("redis-check-rdb")
    _run("chroot", tree, "systemctl", "--quiet", "enable", "command-server", "systemd-networkd")
    (kernel,) = (tree / "lib/modules").iterdir()
    modules = "--include-modules=virtio_pci,virtio_blk"
    _run("chroot", tree, "mktirfs", "-m", "no", "-M", "no", modules, "-o", "/initrd", kernel.name)


@contextlib.contextmanager
def _emulating(machine: str) -> Iterator[None]:
    """Let the host execute an architecture's programs, such as the scripts of its packages.

    systemd registers the emulator of qemu-user-static, but a host without systemd does not.
    """
    with contextlib.ExitStack() as undo:
        if machine != platform.machine():
            if not (_BINFMT / "register").exists():
                _run("mount", "-t", "binfmt_misc", "binfmt_misc", _BINFMT)
                undo.callback(_run, "umount", _BINFMT)
            entry = _BINFMT / f"qemu-{machine}"
            if not entry.exists():
                rule = Path(f"/usr/lib/binfmt.d/{entry.name}.conf").read_text()
                (_BINFMT / "register").write_text(rule)
                undo.callback(entry.write_text, "-1")
        yield


def _run(*command: str | Path) -> None:
    subprocess.run(command, check=True)
