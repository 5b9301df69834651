"""Replace the caller's home directory, and the variables that select a node or an engine."""

import os
from pathlib import Path
from typing import Final

from tests.support.paths import ROOT

_REMOVED: Final = (
    *("SWARMD_", "SWARM_", "DOCKER_", "COMPOSE_", "SUPERVISOR_", "XDG_"),
    *("DBUS_", "NOTIFY_SOCKET", "SUDO_USER"),
)
_TEST_SETTINGS: Final = {"SWARMD_KILLING_SECONDS", "SWARMD_TEST_JOBS"}
_INDEX_SETTINGS: Final = (".config/pip", ".pip", ".condarc", ".mambarc", ".netrc")


def replace(home: Path) -> None:
    for name in set(os.environ) - _TEST_SETTINGS:
        if name.startswith(_REMOVED):
            del os.environ[name]
    (home / ".config").mkdir()
    for name in _INDEX_SETTINGS:  # for the tests that download packages
        if os.access(original := Path.home() / name, os.R_OK):
            (home / name).symlink_to(original)
    (home / ".gitconfig").write_text(f'[safe]\ndirectory = "{ROOT}"\n')
    systemctl = home / "bin/systemctl"
    systemctl.parent.mkdir()
    systemctl.write_text("#!/bin/sh\necho 'systemd is hidden from tests' >&2\nexit 1\n")
    systemctl.chmod(0o755)
    home.chmod(0o755)  # A search of PATH must not fail for other users.
    os.environ.update(HOME=str(home), PATH=f"{systemctl.parent}:{os.environ['PATH']}")
