"""Run a seed as an ordinary user, and print each effect outside the temporary directory."""

import os
import sys
import tempfile

from workers.simulation.scenario import Plan, Scenario

NOBODY = 65534
FORBIDDEN = ("socket.", "subprocess.", "os.kill", "os.fork", "os.posix_spawn", "_thread.start")
WRITES = ("os.mkdir", "os.remove", "os.rename", "os.rmdir", "os.chmod", "os.chown", "os.utime")
PREFIX = "/tmp/swarmd-chaos-"


def audit(event, arguments):
    is_write = event in WRITES or (event == "open" and arguments[2] & (os.O_WRONLY | os.O_RDWR))
    path = str(arguments[0]) if is_write else ""
    if event.startswith(FORBIDDEN) or (path.startswith("/") and not path.startswith(PREFIX)):
        sys.stdout.write(f"{event} {arguments}\n")


def trace(seed):
    lines = []
    Scenario(seed, Plan(), lines.append).run()
    return lines


if __name__ == "__main__":
    tempfile.tempdir = "/tmp"  # every user can write there
    sys.addaudithook(audit)
    first = trace(0)
    if os.getuid() == 0:
        os.setuid(NOBODY)
    assert first == trace(0), "the run depends on the user or on an earlier run"
