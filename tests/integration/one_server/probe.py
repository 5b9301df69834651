"""Write what this process can see of its surroundings to a JSON file."""

import json
import os
import resource
import signal
import socket
import stat
import sys
from pathlib import Path

STATUS_FIELDS = ("Umask", "Uid", "Gid", "Cap", "NoNewPrivs", "Seccomp", "Cpus_allowed")


def observe():
    """Inspect the parent, a shell, since Python changes its own signals and environment."""
    process = Path(f"/proc/{os.getppid()}")
    for entry in filter(None, (process / "environ").read_text().split("\0")):
        name, _, value = entry.partition("=")
        yield f"variable {name}", value
    status = dict(line.split(":", 1) for line in (process / "status").read_text().splitlines())
    for name, value in status.items():
        if name.startswith(STATUS_FIELDS):
            yield name, sorted(set(value.split()))
    yield "groups", sorted({os.getgid(), *os.getgroups()})
    yield "ignored signals", int(status["SigIgn"], 16)
    yield "blocked signals", sorted(signal.pthread_sigmask(signal.SIG_BLOCK, ()))
    for name in dir(resource):
        if name.startswith("RLIMIT_") and name != "RLIMIT_OFILE":
            yield name, resource.getrlimit(getattr(resource, name))
    for path in (process / "fd").iterdir():
        yield f"descriptor {path.name}", stat.filemode(path.stat().st_mode)[0]
    host_namespaces = Path("/run/namespaces").read_text().split()
    for path in (process / "ns").iterdir():
        yield f"namespace {path.name}", str(path.readlink()) in host_namespaces
    yield "directory", str(Path.cwd())
    yield "nice", os.nice(0)
    yield "OOM score", (process / "oom_score_adj").read_text()
    yield "leads its process group", os.getpgrp() == os.getppid()
    yield "leads its session", os.getsid(0) == os.getppid()
    yield "host name", socket.gethostname()
    yield "resolv.conf", Path("/etc/resolv.conf").read_text()
    yield "address of mail", socket.gethostbyname("mail")


if __name__ == "__main__":
    Path(__file__).with_name(sys.argv[1]).write_text(json.dumps(dict(observe())))
