"""A stand-in for systemctl that runs the commands of deploy/swarmd.service in a test directory.

The virtual machine test covers real systemd.
"""

import contextlib
import os
import re
import signal
import socket
import subprocess
import sys
import time
from pathlib import Path


def read(path: Path) -> str:
    with contextlib.suppress(OSError):
        return path.read_text()
    return ""


class Unit:
    def __init__(self, root: Path, name: str = "swarmd.service") -> None:
        self.root = root
        self.settings = dict(re.findall(r"^(\w+)=(.*)", read(root / name), re.MULTILINE))

    def notified(self, name: str) -> str:
        return dict(re.findall(r"(\w+)=(.*)", read(self.root / "notifications"))).get(name, "")

    @property
    def main_pid(self) -> int:
        pid = int(self.notified("MAINPID") or 0)
        return pid if read(Path(f"/proc/{pid}/cmdline")) else 0

    def show(self) -> int:
        sys.stdout.write(
            f"ActiveState={'active' if self.main_pid else 'inactive'}\n"
            f"MainPID={self.main_pid}\nUnitFileState=enabled\n"
            f"SystemState={read(self.root / 'system-state') or 'running'}\n"
            f"StatusText={self.notified('STATUS')}\n"
            f"ExecStart={{ argv[]={self.settings['ExecStart']} ; ignore_errors=no }}\n"
        )
        return 0

    def start(self) -> int:
        unit = Unit(self.root, self.settings["Requires"]) if self.main_pid else self
        return unit.execute("ExecStart")

    def stop(self) -> int:
        if not (pid := self.main_pid):
            return 0
        status = self.execute("ExecStop", MAINPID=str(pid))
        os.kill(pid, signal.SIGTERM)
        while self.main_pid:
            time.sleep(0.02)
        return status

    def execute(self, setting: str, **variables: str) -> int:
        environment = {k: v for k, v in os.environ.items() if not k.startswith("SWARMD_")}
        environment |= {"NOTIFY_SOCKET": f"@{self.root}", "SWARMD_NETWORKS": "off", **variables}
        with (
            socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as listener,
            (self.root / "journal").open("a") as journal,
            (self.root / "notifications").open("ab", buffering=0) as notifications,
        ):
            listener.bind(f"\0{self.root}")
            listener.settimeout(0.05)
            command = self.settings[setting].split()
            process = subprocess.Popen(command, env=environment, stdout=journal, stderr=journal)
            while True:
                status = process.poll()
                try:
                    notifications.write(listener.recv(4096) + b"\n")
                except TimeoutError:
                    if status is not None:
                        return status


if __name__ == "__main__":
    sys.exit(getattr(Unit(Path(sys.argv[1])), sys.argv[2])())
