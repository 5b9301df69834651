"""Print a checksum of the names, modes, contents and link targets in a directory tree.

It detects an incomplete or damaged copy without relying on tar, whose versions differ between
hosts. It is a sum, so that the order of the entries does not matter. The agent runs this file as a
script, to keep the work away from its event loop.
"""

import hashlib
import os
import stat
import sys
import zlib
from typing import Final

_CHUNK_BYTES: Final = 256 << 10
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
        size = crc = 0
        while chunk := os.read(descriptor, _CHUNK_BYTES):
            size, crc = size + len(chunk), zlib.crc32(chunk, crc)
        return size, crc
    finally:
        os.close(descriptor)


if __name__ == "__main__":
    try:
        sys.stdout.write(f"{of_directory(os.open(sys.argv[1], os.O_DIRECTORY)):x}")
    except (OSError, RecursionError) as error:
        sys.exit(f"cannot verify {sys.argv[1]}: {error}")
