"""Releases of swarmd side by side, and a link to one of them, as `deploy/install` has them."""

import subprocess
import sysconfig
import venv
from pathlib import Path
from typing import Final

import pytest

from tests.support.cluster import RealNode
from tests.support.paths import ROOT

RELEASED: Final = "c9c789f"
"""The commit that counts as the last release."""


def check_out(commit: str, place: Path) -> Path:
    """The source as of that commit; the test is skipped in a clone that does not have it."""
    parts = ["swarmd", "workers", "supervisord.conf"]
    archive = subprocess.run(
        ["git", "archive", commit, *parts], cwd=ROOT, capture_output=True, check=False
    )
    if archive.returncode:
        pytest.skip(f"this clone has no commit {commit}: git fetch --unshallow")
    place.mkdir()
    subprocess.run(["tar", "x"], cwd=place, input=archive.stdout, check=True)
    return place


def install_release(source: Path, place: Path) -> Path:
    """An environment that runs that source, with what is installed beside the tests."""
    venv.create(place, symlinks=True)
    (packages,) = place.glob("lib/python*/site-packages")
    (packages / "release.pth").write_text(f"{source}\n{sysconfig.get_path('purelib')}\n")
    for name, module in (("swarmd", "swarmd.__main__"), ("swarmctl", "swarmd.ctl.__main__")):
        script = place / "bin" / name
        script.write_text(f"#!{place}/bin/python\nfrom runpy import run_module\n")
        with script.open("a") as file:
            file.write(f"run_module({module!r}, run_name='__main__', alter_sys=False)\n")
        script.chmod(0o755)
    return place


class UpgradableNode(RealNode):
    """A node whose commands are a link's, which leads to one release or another."""

    def use(self, release: Path) -> None:
        link = self.root / "current"
        link.unlink(missing_ok=True)
        link.symlink_to(release)

    def argv(self, command: str = "run", *options: str) -> list[str]:
        return [f"{self.root}/current/bin/swarmd", *super().argv(command, *options)[3:]]

    def ctl(self, *words: str) -> "subprocess.CompletedProcess[str]":
        return self._command([f"{self.root}/current/bin/swarmctl", *words])

    def runs(self, release: Path) -> bool:
        """Whether its manager is that release's."""
        command = Path(f"/proc/{self.worker_pid('manager')}/cmdline").read_text()
        return command.startswith(f"{release}/")
