"""Build the release files with deploy/build."""

import os
import subprocess
from pathlib import Path
from typing import NamedTuple

from tests.support.build_cache import build_once
from tests.support.paths import ROOT


class ReleaseFiles(NamedTuple):
    wheel: Path
    bundle: Path
    package: Path


def build(directory: Path) -> ReleaseFiles:
    """Build the files for this host's architecture, unless $DIST names a directory with them."""
    if "DIST" in os.environ:
        directory = Path(os.environ["DIST"])
    else:
        directory = build_once("dist", _build, directory)
    return ReleaseFiles(*(next(directory.glob(f"*.{end}")) for end in ("whl", "tar.gz", "deb")))


def _build(directory: Path) -> None:
    subprocess.run([ROOT / "deploy/build"], env=os.environ | {"DIST": str(directory)}, check=True)
