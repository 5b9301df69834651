"""What each process of a node asks of the kernel for itself, before it does anything else."""

import ctypes
import os
import resource
from typing import Final

_DESCRIPTORS: Final = 65536  # as supervisord.conf asks for, so that tasks have what they always had
_OTHERS_WRITE: Final = 0o022
_SET_DUMPABLE: Final = 4  # PR_SET_DUMPABLE of prctl(2)


def configure_process() -> None:
    """Use the descriptors that the host allows, leave no memory on disk, let nobody else write.

    None of it can fail for long: what the host refuses stays as it was.
    """
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    most = _DESCRIPTORS if hard == resource.RLIM_INFINITY else min(_DESCRIPTORS, hard)
    if soft != resource.RLIM_INFINITY and soft < most:
        resource.setrlimit(resource.RLIMIT_NOFILE, (most, hard))
    # A core dump would hold the unlock key and the CA's. root may still look in, with py-spy too.
    ctypes.CDLL(None).prctl(_SET_DUMPABLE, 0, 0, 0, 0)
    os.umask(os.umask(_OTHERS_WRITE) | _OTHERS_WRITE)
