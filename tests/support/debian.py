"""Minimal Debian systems that need no network, and the interface for running commands in one."""

import abc
import subprocess
from pathlib import Path


def bootstrap(
    tree: Path, suite: str, *, installed: str, available: str, architecture: str | None = None
) -> None:
    """Create a root file system whose only apt source is a local one with `available` packages."""
    repository = (
        'mkdir -p "$1/srv/debs/partial" && APT_CONFIG=$MMDEBSTRAP_APT_CONFIG apt-get install -qq'
        f' --download-only -o Dir::Cache::Archives="$1/srv/debs" {available}'
        ' && cd "$1/srv/debs" && dpkg-scanpackages . >Packages'
    )
    options = ["--variant=minbase", f"--include={installed}", f"--customize-hook={repository}"]
    if architecture:
        options.append(f"--architectures={architecture}")
    subprocess.run(["mmdebstrap", *options, suite, tree], check=True)
    (tree / "etc/apt/sources.list").write_text("deb [trusted=yes] file:/srv/debs ./\n")


class Shell(abc.ABC):
    """A system that runs shell scripts."""

    @abc.abstractmethod
    def run(self, script: str) -> tuple[int, str]:
        """Run a script with `bash -e`; return its exit status and combined output."""

    def check(self, script: str) -> str:
        """Run a script that must succeed; return its output."""
        status, output = self.run(script)
        assert status == 0, f"`{script}` exited with status {status}:\n{output}"
        return output

    def wait(self, condition: str, seconds: int = 300) -> None:
        """Wait until a shell condition holds."""
        self.check(f"until {condition}; do [ $SECONDS -lt {seconds} ]; sleep 1; done")
