"""Print a checksum of the names, modes, contents and link targets in a directory tree.

It detects an incomplete or damaged copy without relying on tar, whose versions differ between
hosts. It is a sum, so that the order of the entries does not matter. The agent runs this file as a
script, to keep the work away from its event loop.
"""

import errno
import hashlib
import os
import stat
import sys
import zlib
from typing import Final

_CHUNK_BYTES: Final = 256 << 10
_POLYNOMIAL: Final = 0xEDB88320
_ALL_BITS: Final = 0xFFFFFFFF
_OPEN_FLAGS: Final = os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK


def of_directory(directory: int, path: str = "") -> int:
    """Return the checksum of an open directory. Links are never followed."""
    total = 0
    with os.scandir(directory) as entries:
        for entry in entries:
            name, mode = f"{path}/{entry.name}", entry.stat(follow_symlinks=False).st_mode
            # tar skips sockets, and either directory may be the root of a file system.
            if not stat.S_ISSOCK(mode) and name != "/lost+found":
                line = f"{name}\0{mode}\0{_content(directory, entry.name, name, mode)}"
                total += int.from_bytes(hashlib.blake2s(os.fsencode(line)).digest())
    return total


def _content(parent: int, name: str, path: str, mode: int) -> object:
    if stat.S_ISLNK(mode):
        return os.readlink(name, dir_fd=parent)
    if not stat.S_ISDIR(mode) and not stat.S_ISREG(mode):
        return ""
    descriptor = os.open(name, _OPEN_FLAGS, dir_fd=parent)
    try:
        if stat.S_ISDIR(mode):
            return of_directory(descriptor, path)
        return _of_file(descriptor)
    finally:
        os.close(descriptor)


def _of_file(descriptor: int) -> tuple[int, int]:
    """Return the size and CRC-32. Holes are not read, but count as zeros, as in release 0.5.0."""
    size, position, crc = os.fstat(descriptor).st_size, 0, 0
    while position < size:
        try:
            start = os.lseek(descriptor, position, os.SEEK_DATA)
            end = os.lseek(descriptor, start, os.SEEK_HOLE)
        except OSError as error:
            if error.errno != errno.ENXIO:
                raise
            start = end = size
        crc, position = _append_zeros(crc, start - position), end
        for offset in range(start, end, _CHUNK_BYTES):
            crc = zlib.crc32(os.pread(descriptor, min(_CHUNK_BYTES, end - offset), offset), crc)
    return size, crc


def _append_zeros(crc: int, count: int) -> int:
    """Extend a CRC in logarithmic time: each zero byte multiplies its register by x**8."""
    if count <= _CHUNK_BYTES:
        return zlib.crc32(bytes(count), crc)
    register, factor = crc ^ _ALL_BITS, 1 << 23  # The highest bit stands for x**0.
    while count:
        if count & 1:
            register = _multiply(register, factor)
        factor, count = _multiply(factor, factor), count >> 1
    return register ^ _ALL_BITS


def _multiply(left: int, right: int) -> int:
    product = 0
    for bit in reversed(range(32)):
        if (left >> bit) & 1:
            product ^= right
        right = (right >> 1) ^ _POLYNOMIAL if right & 1 else right >> 1
    return product


if __name__ == "__main__":
    try:
        sys.stdout.write(f"{of_directory(os.open(sys.argv[1], os.O_DIRECTORY)):x}")
    except (OSError, RecursionError) as error:
        sys.exit(f"cannot verify {sys.argv[1]}: {error}")
