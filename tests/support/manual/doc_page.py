"""Read the commands of a documentation page, and run them verbatim on simulated hosts.

create, verify = DocPage("features/backup.md").blocks("Create a backup")
operator = Operator(net.host(), "one", DocPage("cluster/failures.md"))
operator.run_documented("swarmd start --advertise-remote-api 10.0.0.1:4242")
operator.run_documented("swarmctl node demote NODE", NODE="three")    # fills in a placeholder
"""

import re
import shutil
import subprocess
import sys
import textwrap
from pathlib import Path
from typing import Any

from swarmd.cli.node_log import log_path
from swarmd.state.state_dir import StateDir
from tests.support.network.networks import Host, NetNode
from tests.support.nodes.cluster import READY_SECONDS
from tests.support.paths import ROOT

_PROGRAMS = ("swarmd", "swarmctl")
_VERSION_FILE = "swarmd/__init__.py"


def code_blocks(text: str, heading: str = "") -> list[str]:
    """Return the code blocks of a page, or of the section whose heading starts with `heading`."""
    if heading:
        (text,) = (section for section in text.split("\n## ") if section.startswith(heading))
    return [textwrap.dedent(block) for block in re.findall(r"(?s)```\w*\n(.*?) *```", text)]


class DocPage:
    """A page of the manual, plus related pages whose commands an operator may also run."""

    def __init__(self, name: str, *related: str) -> None:
        texts = [(ROOT / "docs" / page).read_text() for page in (name, *related)]
        self._main_text = texts[0]
        self.text = "\n".join(texts)

    def blocks(self, heading: str) -> list[str]:
        """Return the code blocks of a section. Tests unpack them, so that none is left out."""
        return code_blocks(self._main_text, heading)

    @property
    def commands(self) -> set[str]:
        """The commands in the main page's code blocks and inline code, without comments."""
        blocks = "".join(code_blocks(self._main_text))
        lines = re.findall(r"^(\S.*?)(?: {2,}#.*)?$", blocks, re.MULTILINE)
        inline = re.findall(r"`([^`\n]+)`", self._main_text)
        return {
            command
            for command in (*lines, *inline)
            if command.split()[0] in _PROGRAMS and " " in command
        }


class Operator(NetNode):
    """A host with its own swarmd installation, controlled through documented commands."""

    def __init__(self, host: Host, name: str, page: DocPage) -> None:
        super().__init__(host)
        self.name = name
        self._page = page
        self._start_process: subprocess.Popen[bytes] | None = None
        self._install_dir = self.root / "installed"
        temporary_files = shutil.ignore_patterns("*.pyc.*")  # may be renamed during the copy
        for part in ("swarmd", "workers"):  # the copy preserves mtimes, so bytecode stays valid
            shutil.copytree(ROOT / part, self._install_dir / part, ignore=temporary_files)
        shutil.copy(ROOT / "supervisord.conf", self._install_dir)
        self.environment |= {
            "PATH": f"{Path(sys.executable).parent}:{self.environment['PATH']}",
            "PYTHONPATH": str(self._install_dir),
            "SWARMD_HOSTNAME": name,
            "SWARMD_LISTEN_CONTROL_API": str(self.socket),
            "SWARMD_STATE_DIR": str(self.state_dir),
        }
        self._ip("route", "add", "default", "dev", "lan0")

    def run_documented(
        self, command: str, stdin: str = "", status: int | None = 0, **placeholders: str
    ) -> "subprocess.CompletedProcess[str]":
        """Run a command that must appear on the page, and check its exit status unless None."""
        assert command in self._page.text, f"{command!r} is not on the page"
        for name, value in placeholders.items():
            command = command.replace(name, value)
        result = subprocess.run(
            self.host.enter("sh", "-c", command),
            **self._process_options,
            input=stdin,
            capture_output=True,
            text=True,
            timeout=3 * READY_SECONDS,
            check=False,
        )
        assert status in (None, result.returncode), (
            f"{self.name}: {command}: {result.stdout}{result.stderr}"
        )
        return result

    def spawn(self) -> "subprocess.Popen[bytes]":
        """Run `swarmd start`, as on boot, unless a start is already in progress."""
        if self._start_process is None or self._start_process.poll() is not None:
            with self.log_path.open("ab") as log:
                self._start_process = subprocess.Popen(
                    self.host.enter("swarmd", "start"),
                    stdout=log,
                    stderr=log,
                    **self._process_options,
                )
        return self._start_process

    def change_address(self, number: int) -> None:
        """Change the last octet of the host's address. The node must be stopped."""
        old_address, self.address = self.address, f"10.0.0.{number}:4242"
        self._ip("addr", "del", f"{old_address.partition(':')[0]}/24", "dev", "lan0")
        self._ip("addr", "add", f"10.0.0.{number}/24", "dev", "lan0")
        self._ip("route", "replace", "default", "dev", "lan0")

    def install(self, version: str) -> None:
        """Change the installed version without restarting the node."""
        path = self._install_dir / _VERSION_FILE
        path.write_text(
            re.sub(r'__version__ = ".*"', f'__version__ = "{version}"', path.read_text())
        )

    @property
    def log(self) -> str:
        """The contents of the node's log file."""
        path = log_path(StateDir(self.state_dir))
        return path.read_text(errors="replace") if path.exists() else ""

    def kill_all(self) -> None:
        if self._start_process is not None:
            self._start_process.kill()
            self._start_process.wait()
        super().kill_all()

    @property
    def _process_options(self) -> dict[str, Any]:
        return {"env": self.environment, "cwd": self.root}

    def _ip(self, *args: str) -> None:
        subprocess.run(self.host.enter("ip", *args), check=True, capture_output=True)
