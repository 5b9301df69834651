"""Explain exec failures, whose errno often refers to an interpreter or a parent directory.

This runs between fork and exec as the task's user, and must use only the standard library.
"""

import errno
import os
import re
from typing import Final

_HEADER_BYTES: Final = 4096  # Enough for a #! line or the path of an ELF loader.
_BYTE_ORDER_MARK: Final = b"\xef\xbb\xbf"
_ELF: Final = b"\x7fELF"


def explain(file: str, error: OSError) -> str:
    """Return the error's message, followed by the underlying cause if one can be found."""
    detail = _diagnose(file, error.errno or 0)
    return f"{error.strerror}: {detail}" if detail else str(error.strerror)


def _diagnose(file: str, code: int) -> str:
    header = _read_header(file)
    program = interpreter(header)
    if code == errno.EACCES:
        return _diagnose_access(file) or _diagnose_access(program)
    if code == errno.ENOENT and program and not os.path.exists(program):  # noqa: PTH110 - avoids pathlib after fork
        if program.endswith("\r"):
            return f"its interpreter {program!r} does not exist: the file has Windows line endings"
        kind = "loader" if header.startswith(_ELF) else "interpreter"
        return f"its {kind} {program} does not exist"
    if code == errno.ENOEXEC:
        return _diagnose_format(header)
    return ""


def interpreter(header: bytes) -> str:
    """Return the #! interpreter or ELF loader named in a file header, or an empty string."""
    if header.startswith(b"#!"):
        arguments = header[2:].split(b"\n")[0].strip(b" \t").split(b" ")
        return os.fsdecode(arguments[0].split(b"\t")[0])
    loader = re.search(rb"/[\w./+-]*/ld[\w.+-]*\0", header)
    return os.fsdecode(loader[0][:-1]) if header.startswith(_ELF) and loader else ""


def _diagnose_format(header: bytes) -> str:
    if header.startswith(_BYTE_ORDER_MARK + b"#!"):
        return "it begins with a byte-order mark, which hides its #! line"
    if header.startswith(_ELF):
        return "it was built for a different CPU architecture"
    return "it is neither a binary nor a script with a #! line"


def _diagnose_access(path: str) -> str:
    """Describe the first path component for which this user lacks execute permission."""
    for end in [component.end() for component in re.finditer("/[^/]+", path)]:
        if not os.access(path[:end], os.X_OK):
            return f"{path[:end]} is not accessible to user {os.getuid()}"
    return ""


def _read_header(file: str) -> bytes:
    try:
        descriptor = os.open(file, os.O_RDONLY | os.O_NONBLOCK)
    except OSError:
        return b""
    try:
        return os.read(descriptor, _HEADER_BYTES)
    except OSError:
        return b""
    finally:
        os.close(descriptor)
