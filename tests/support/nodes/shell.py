"""Run `swarmd` as a user does, in a project's directory."""

import contextlib
import os
import pty
import shlex
import subprocess
import sys
import termios
from dataclasses import dataclass
from pathlib import Path

from tests.support.nodes.cluster import RealNode
from tests.support.paths import ROOT

COLUMNS = 80


@dataclass
class Shell:
    node: RealNode
    directory: Path

    def module(self, line):
        return "swarmd"

    def popen(self, line, *python_flags, variables=None, **streams):
        environment = self.node.environment | {
            "PYTHONPATH": str(ROOT),
            "SWARMD_STATE_DIR": str(self.node.state_dir),
            "SUDO_USER": "",
            "CI": "",
            "COLUMNS": str(COLUMNS),
            "TERM": "dumb",
        }
        module = self.module(line)
        return subprocess.Popen(
            [sys.executable, *python_flags, "-m", module, *shlex.split(line)],
            cwd=self.directory,
            env=environment | (variables or {}),
            text=True,
            **{"stdin": subprocess.DEVNULL, "stdout": subprocess.PIPE, "stderr": subprocess.STDOUT}
            | streams,
        )

    def run(self, line, status=0, *python_flags, **variables):
        """Return the output, after checking the exit status unless that is None."""
        with self.popen(line, *python_flags, variables=variables) as process:
            output, _ = process.communicate(timeout=120)
        assert status in (None, process.returncode), f"{line}: {process.returncode}: {output}"
        return output

    def screen(self, line, typed=None, **variables):
        """Return the output on a terminal, and the exit status. `typed` makes it the input too."""
        reader, terminal = pty.openpty()
        termios.tcsetwinsize(terminal, (24, COLUMNS))
        data = b""
        streams = {"stdout": terminal, "stderr": terminal}
        if typed is not None:
            streams["stdin"] = terminal
            os.write(reader, f"{typed}\n".encode())
        with self.popen(line, variables=variables, **streams) as process:
            os.close(terminal)
            with contextlib.suppress(OSError):  # the terminal's end of file
                while chunk := os.read(reader, 4096):
                    data += chunk
        os.close(reader)
        return data.decode().replace("\r\n", "\n"), process.returncode
