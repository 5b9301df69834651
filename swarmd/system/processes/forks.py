"""Keep the node's descriptors out of the forks of a program that embeds it.

Close-on-exec does not apply to a process pool. Its workers would hold the lock and the listeners
after the node has stopped, and hide the program's death from the node's subprocesses.
"""

import contextlib
import os

_files: dict[int, os.stat_result] = {}


def close_on_fork(descriptor: int) -> None:
    """Withhold a descriptor from the children of `os.fork`, for as long as it is open."""
    _files[descriptor] = os.fstat(descriptor)


def _release() -> None:
    while _files:
        descriptor, file = _files.popitem()
        with contextlib.suppress(OSError):
            if os.path.samestat(os.fstat(descriptor), file):
                # The number stays in use, because an object in the child may close it later.
                null = os.open(os.devnull, os.O_RDWR)
                os.dup2(null, descriptor, inheritable=False)
                os.close(null)


os.register_at_fork(after_in_child=_release)
