"""The differences between the guests of each processor architecture."""

from typing import NamedTuple

from tests.support.versions.release_files import DEBIAN_ARCHITECTURES


class Architecture(NamedTuple):
    machine: str
    """The name that `uname -m`, QEMU and `deploy/build` use."""
    qemu_options: tuple[str, ...]
    console: str

    @property
    def debian_name(self) -> str:
        return DEBIAN_ARCHITECTURES[self.machine]


AMD64 = Architecture("x86_64", ("-cpu", "Nehalem"), "ttyS0")
# The Raspberry Pi 4 has this processor, so a wheel that needs more than ARMv8.0 fails here too.
ARM64 = Architecture("aarch64", ("-machine", "virt", "-cpu", "cortex-a72"), "ttyAMA0")
