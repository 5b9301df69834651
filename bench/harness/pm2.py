"""Install PM2, the peer of several benchmarks, into build/pm2. Requires npm."""

import os
import subprocess
import sys
from pathlib import Path
from typing import Final

from tests.support.paths import ROOT

_PREFIX: Final = ROOT / "build/pm2"


def add_to_path() -> None:
    """Make `pm2` and this environment's `swarmd` available to later commands."""
    binaries = _PREFIX / "node_modules/.bin"
    if not binaries.exists():
        subprocess.run(["npm", "install", f"--prefix={_PREFIX}", "pm2@7"], check=True)
    os.environ["PATH"] = f"{Path(sys.executable).parent}:{binaries}:{os.environ['PATH']}"
    os.environ |= {"PM2_DISCRETE_MODE": "1", "PM2_DISABLE_VERSION_CHECK": "1"}  # no update check
