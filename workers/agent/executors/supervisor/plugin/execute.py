"""Why the kernel did not execute a file: its own word is often about another file than that one.

Standard library only, and called between fork and exec, as the task's user.
"""

import errno
import os
import re
from typing import Final

_BEGINNING: Final = 4096  # bytes: a #! line, or where a program names its loader
_BYTE_ORDER_MARK: Final = b"\xef\xbb\xbf"
_ELF: Final = b"\x7fELF"


def explain(file: str, error: OSError) -> str:
    """The kernel's word, and what it is about where that is not the file itself."""
    found = _explain(file, error.errno or 0)
    return f"{error.strerror}: {found}" if found else str(error.strerror)


def _explain(file: str, number: int) -> str:
    beginning = _beginning(file)
    needed = interpreter(beginning)
    if number == errno.EACCES:
        return _closed(file) or _closed(needed)
    if number == errno.ENOENT and needed and not os.path.exists(needed):  # noqa: PTH110  pathlib is not looked up after a fork
        if needed.endswith("\r"):
            return f"its interpreter {needed!r} is not there: the file has Windows line ends"
        what = "loader" if beginning.startswith(_ELF) else "interpreter"
        return f"its {what} {needed} is not there"
    if number == errno.ENOEXEC:
        return _unknown(beginning)
    return ""


def interpreter(beginning: bytes) -> str:
    """The program that a file which begins so needs: by its #! line, or a program's loader."""
    if beginning.startswith(b"#!"):
        words = beginning[2:].split(b"\n")[0].strip(b" \t").split(b" ")
        return os.fsdecode(words[0].split(b"\t")[0])
    loader = re.search(rb"/[\w./+-]*/ld[\w.+-]*\0", beginning)
    return os.fsdecode(loader[0][:-1]) if beginning.startswith(_ELF) and loader else ""


def _unknown(beginning: bytes) -> str:
    if beginning.startswith(_BYTE_ORDER_MARK + b"#!"):
        return "it begins with a byte-order mark, which hides its #! line"
    if beginning.startswith(_ELF):
        return "it is a program for another kind of processor"
    return "it is neither a program nor a script with a #! line"


def _closed(path: str) -> str:
    """The directory on the way, or the file, that this user may not enter or run."""
    for end in [place.end() for place in re.finditer("/[^/]+", path)]:
        if not os.access(path[:end], os.X_OK):
            return f"{path[:end]} is closed to user {os.getuid()}"
    return ""


def _beginning(file: str) -> bytes:
    try:
        descriptor = os.open(file, os.O_RDONLY | os.O_NONBLOCK)
    except OSError:
        return b""
    try:
        return os.read(descriptor, _BEGINNING)
    except OSError:
        return b""
    finally:
        os.close(descriptor)
