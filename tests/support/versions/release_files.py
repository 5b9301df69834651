"""Build the release files with deploy/build."""

import os
import platform
import subprocess
from functools import partial
from pathlib import Path
from typing import NamedTuple

from tests.support.paths import ROOT
from tests.support.versions.build_cache import build_once

DEBIAN_ARCHITECTURES = {"x86_64": "amd64", "aarch64": "arm64"}


class ReleaseFiles(NamedTuple):
    wheel: Path
    bundle: Path
    package: Path


def build(directory: Path, machine: str = platform.machine()) -> ReleaseFiles:
    """Build the files for an architecture, unless $DIST names a directory with them."""
    if "DIST" in os.environ:
        directory = Path(os.environ["DIST"])
    else:
        directory = build_once(f"dist-{machine}", partial(_build, machine), directory)
    patterns = ("*.whl", f"*-{machine}.tar.gz", f"*_{DEBIAN_ARCHITECTURES[machine]}.deb")
    return ReleaseFiles(*(next(directory.glob(pattern)) for pattern in patterns))


def _build(machine: str, directory: Path) -> None:
    environment = os.environ | {"DIST": str(directory)}
    subprocess.run([ROOT / "deploy/build", machine], env=environment, check=True)
