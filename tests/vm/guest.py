"""Run a QEMU guest and send shell commands to it over a serial port."""

import base64
import socket
import subprocess
from pathlib import Path
from typing import Self

from tests.support.debian import Shell
from tests.support.paths import ROOT
from tests.vm.architectures import Architecture

_COMMAND_TIMEOUT = 3600
_SOURCE_DISK_BYTES = 256 << 20


class Guest(Shell):
    """A guest without a network card. Its disk is an overlay on the image, kept in `directory`."""

    def __init__(self, architecture: Architecture, image: Path, directory: Path) -> None:
        self.architecture = architecture
        self._image = image
        self._directory = directory
        self._disk = directory / "overlay.qcow2"
        self._source_disk = directory / "source.tar"

    def __enter__(self) -> Self:
        if not self._disk.exists():
            create = ["qemu-img", "create", "-q", "-f", "qcow2", "-F", "raw"]
            subprocess.run([*create, "-b", self._image / "disk.img", self._disk], check=True)
        with self._source_disk.open("wb") as disk:
            disk.truncate(_SOURCE_DISK_BYTES)
        self.power_on()
        return self

    def __exit__(self, *_: object) -> None:
        self.power_off()

    def power_on(self) -> None:
        """Boot the guest and wait until it accepts commands."""
        host_end, guest_end = socket.socketpair()
        with host_end, guest_end:
            port = guest_end.fileno()
            self._qemu = subprocess.Popen(self._qemu_command(port), pass_fds=[port])
            host_end.settimeout(_COMMAND_TIMEOUT)
            self._serial = host_end.makefile("rwb")
        self._wait_booted()

    def power_off(self) -> None:
        """Cut the power. The guest loses its page cache."""
        self._qemu.kill()
        self._qemu.wait()
        self._serial.close()

    def reboot(self) -> None:
        """Shut down cleanly and boot again."""
        self._send("systemctl reboot")
        self._wait_booted()

    def copy_source(self, commit: str, destination: str) -> None:
        """Unpack a commit of this repository in the guest."""
        self._unpack(["git", "-C", ROOT, "archive", commit], destination)

    def copy_file(self, path: Path, destination: str) -> None:
        """Copy a file into a directory of the guest."""
        self._unpack(["tar", "-cC", path.parent, path.name], destination)

    def run(self, script: str) -> tuple[int, str]:
        self._send(script)
        status, _, output = self._read_line().partition(b" ")
        return int(status), base64.b64decode(output).decode(errors="replace").strip()

    def _unpack(self, archiver: list[str | Path], destination: str) -> None:
        with self._source_disk.open("r+b") as disk:
            subprocess.run(archiver, stdout=disk, check=True)
        self.check(f"mkdir -p {destination}; tar -xf /dev/vdb -C {destination}")

    def _qemu_command(self, port: int) -> list[str]:
        architecture = self.architecture
        kernel_options = f"root=/dev/vda rw console={architecture.console} quiet mitigations=off"
        return [
            *(f"qemu-system-{architecture.machine}", *architecture.qemu_options),
            *("-accel", "tcg", "-m", "1024"),
            # Tie the guest's clock to its instruction count, so host load causes no timeouts.
            *("-icount", "shift=0"),
            *("-nodefaults", "-nic", "none", "-display", "none", "-device", "virtio-rng-pci"),
            *("-kernel", f"{self._image}/vmlinuz", "-initrd", f"{self._image}/initrd.img"),
            *("-append", f"{kernel_options} cryptomgr.notests no_timer_check"),
            *("-drive", f"file={self._disk},if=virtio"),
            *("-drive", f"file={self._source_disk},if=virtio,format=raw,readonly=on"),
            *("-serial", f"file:{self._directory}/console.log"),
            *("-chardev", f"socket,id=commands,fd={port}", "-device", "virtio-serial-pci"),
            *("-device", "virtserialport,chardev=commands,name=commands"),
        ]

    def _send(self, script: str) -> None:
        self._serial.write(base64.b64encode(script.encode()) + b"\n")
        self._serial.flush()

    def _read_line(self) -> bytes:
        line = self._serial.readline()
        assert line, f"QEMU exited; see {self._directory}/console.log"
        return line.strip()

    def _wait_booted(self) -> None:
        while not self._read_line().endswith(b"booted"):
            pass
