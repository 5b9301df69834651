"""Install several swarmd releases and switch between them by symlink, as `deploy/install` does."""

import os
import shutil
import subprocess
import sysconfig
import venv
from collections.abc import Sequence
from pathlib import Path
from typing import Final

import pytest

from tests.support.host.python_processes import PTH_LINE
from tests.support.nodes.cluster import RealNode
from tests.support.paths import ROOT
from tests.support.versions.build_cache import build_once

RELEASES: Final = {
    "0.1.0": "c9c789f",
    "0.2.0": "1ac778c",
    "0.3.0": "824e1bbc",
    "0.4.0": "0b20e5c0",
    "0.5.0": "8a61b32c",
    "0.6.0": "8dec3d22",
    "0.7.0": "9874b50c",
    "0.8.0": "7716d1ef",
}
*_, LAST_RELEASE = RELEASES.values()
_COMMANDS: Final = {
    "swarmd": "swarmd.__main__",
    "swarmctl": "swarmd.ctl.__main__",
    "supervisorctl": "supervisor.supervisorctl",
}
_SOURCE: Final = ("swarmd", "workers", "supervisord.conf")


def check_out(commit: str, directory: Path, parts: Sequence[str] = _SOURCE) -> Path:
    """Extract a commit's source. Skip the test if git or the commit is unavailable."""
    if shutil.which("git") is None:
        pytest.skip(f"not installed: git (required to check out release {commit})")
    archive = subprocess.run(
        ["git", "archive", commit, *parts], cwd=ROOT, capture_output=True, check=False
    )
    if archive.returncode:
        pytest.skip(f"commit {commit} is unavailable: this test requires a full git clone")
    directory.mkdir()
    subprocess.run(["tar", "x"], cwd=directory, input=archive.stdout, check=True)
    return directory


def build_release(version: str, directory: Path) -> Path:
    """Return a release's source, with its package in dist/."""

    def build(source: Path) -> None:
        check_out(RELEASES[version], source, parts=["."])
        subprocess.run([source / "deploy/build"], env=os.environ | {"DIST": ""}, check=True)

    return build_once(f"release-{version}", build, directory)


def install_release(source: Path, directory: Path) -> Path:
    """Create a virtual environment that runs `source` with the tests' dependencies."""
    venv.create(directory, symlinks=True)
    (packages,) = directory.glob("lib/python*/site-packages")
    (packages / "release.pth").write_text(f"{source}\n{sysconfig.get_path('purelib')}\n")
    (packages / "swarmd-tests.pth").write_text(PTH_LINE)
    for name, module in _COMMANDS.items():
        script = directory / "bin" / name
        script.write_text(f"#!{directory}/bin/python\nfrom runpy import run_module\n")
        with script.open("a") as file:
            file.write(f"run_module({module!r}, run_name='__main__', alter_sys=False)\n")
        script.chmod(0o755)
    return directory


class UpgradableNode(RealNode):
    """A node that runs the release selected by its `current` symlink."""

    def use(self, release: Path) -> None:
        link = self.root / "current"
        link.unlink(missing_ok=True)
        link.symlink_to(release)

    def argv(self, command: str = "run", *options: str) -> list[str]:
        return [f"{self.root}/current/bin/swarmd", *super().argv(command, *options)[3:]]

    def ctl(self, *args: str) -> "subprocess.CompletedProcess[str]":
        return self._run_command([f"{self.root}/current/bin/swarmctl", *args])

    def runs(self, release: Path) -> bool:
        """Return whether the manager, or else the agent, runs from this release."""
        command = Path(
            f"/proc/{self.worker_pid('manager') or self.worker_pid('agent')}/cmdline"
        ).read_text()
        return command.startswith(f"{release}/")


def switch_release(node: UpgradableNode, release: Path) -> None:
    node.use(release)
    result = node.swarmd("restart")
    assert 0 == result.returncode, result.stdout + result.stderr
    assert node.runs(release)
