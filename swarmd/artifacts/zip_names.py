"""Decode the names in a zip archive, whose encoding depends on the system that created it."""

import contextlib
import os
import struct
import zipfile
import zlib
from typing import Final

_UTF8_FLAG: Final = 0x800
_UNICODE_PATH_FIELD: Final = 0x7075
_FIELD_HEADER: Final = struct.Struct("<HH")
_WINDOWS_SYSTEMS: Final = frozenset({0, 6, 10, 11, 14})  # FAT, HPFS, NTFS (two values) and VFAT


def entry_name(entry: zipfile.ZipInfo) -> str:
    """Return the path of an entry on this system: UTF-8, or the original bytes from Unix."""
    stored = entry.orig_filename.encode("utf-8" if entry.flag_bits & _UTF8_FLAG else "cp437")
    name = _unicode_path(entry.extra, stored) or stored
    if entry.create_system not in _WINDOWS_SYSTEMS:
        return os.fsdecode(name)
    with contextlib.suppress(UnicodeDecodeError):  # many programs write UTF-8 without the flag
        return os.fsdecode(name.decode().replace("\\", "/").encode())
    return os.fsdecode(name.decode("cp437").replace("\\", "/").encode())


def _unicode_path(extra: bytes, stored: bytes) -> bytes:
    """Return the name in Info-ZIP's Unicode path field, unless it is missing or outdated."""
    prefix = struct.pack("<BL", 1, zlib.crc32(stored))
    while len(extra) >= _FIELD_HEADER.size:
        kind, size = _FIELD_HEADER.unpack_from(extra)
        extra = extra[_FIELD_HEADER.size :]
        if kind == _UNICODE_PATH_FIELD and extra.startswith(prefix):
            return extra[len(prefix) : size]
        extra = extra[size:]
    return b""
