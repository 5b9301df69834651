"""The request that makes a node stop its tasks and then exit."""

import os
import re
import signal
from pathlib import Path
from typing import Final

SHUTDOWN_SIGNAL: Final = signal.SIGUSR1


def request_shutdown(pid: int) -> bool:
    """Signal a node's parent process to stop its tasks and then exit.

    Return False, and send nothing, if the process has exited, is hidden by hidepid, or has no
    handler for the signal yet. The caller must then stop the node before the tasks.
    """
    try:
        status = Path(f"/proc/{pid}/status").read_bytes()
        caught = re.search(rb"^SigCgt:\s*(\w+)", status, re.MULTILINE)
        if caught is None or not int(caught[1], 16) & (1 << (SHUTDOWN_SIGNAL - 1)):
            return False
        os.kill(pid, SHUTDOWN_SIGNAL)
    except OSError:
        return False
    return True
