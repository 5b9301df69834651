"""The supervised program. It copies a FIFO to its output, and notes if it runs twice."""

import fcntl
import os
import sys

os.chdir(sys.argv[1])
pipe = os.open("input", os.O_RDWR)
try:
    fcntl.flock(pipe, fcntl.LOCK_EX | fcntl.LOCK_NB)
except BlockingIOError:
    os.mknod("duplicate")
for name in {"sick"}.intersection(os.listdir()):  # noqa: PTH208
    os.unlink(name)  # noqa: PTH108
os.mknod(f"started.{os.getpid()}")
while True:
    sys.stdout.buffer.write(os.read(pipe, 65536))
    sys.stdout.flush()
