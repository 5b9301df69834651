"""Install and run PM2, the peer of several benchmarks. Requires npm."""

import subprocess
from pathlib import Path
from typing import Final

from tests.support.paths import ROOT

_PREFIX: Final = ROOT / "build/pm2"


def pm2_command(home: Path) -> tuple[str, ...]:
    """Return the command for the PM2 that keeps its state in `home`."""
    program = _PREFIX / "node_modules/.bin/pm2"
    if not program.exists():
        subprocess.run(["npm", "install", f"--prefix={_PREFIX}", "pm2@7"], check=True)
    offline = "PM2_DISCRETE_MODE=1", "PM2_DISABLE_VERSION_CHECK=1"  # no update check
    return "env", f"PM2_HOME={home}", *offline, str(program)
