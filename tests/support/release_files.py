"""Build the release files with deploy/build."""

import os
import subprocess
from pathlib import Path
from typing import NamedTuple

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
        environment = os.environ | {"DIST": str(directory)}
        subprocess.run([ROOT / "deploy/build"], env=environment, check=True)
    return ReleaseFiles(*(next(directory.glob(f"*.{end}")) for end in ("whl", "tar.gz", "deb")))
