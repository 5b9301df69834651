"""Find the node behind a control socket, which only an admin of its host can do."""

import os
from pathlib import Path

import click

from swarmd.ctl.settings import Settings
from swarmd.errors import PermissionDeniedError
from swarmd.state import locations, selection
from swarmd.state.mirror import read_report
from swarmd.state.state_dir import StateDir


def find_state_dir(settings: Settings) -> StateDir:
    """Return the state directory of the selected node, or raise SwarmError."""
    given = click.get_current_context().params.get("state_dir")
    for path in (given, selection.select().state_dir, locations.default().state_dir):
        own = path and read_report(StateDir(Path(path).absolute())).get("control_api")
        if path and own and os.path.realpath(own) == os.path.realpath(settings.socket):
            return StateDir(Path(path).absolute())
    raise PermissionDeniedError(
        "a supervisord.conf stack needs access to the node's state directory: run this with sudo"
        " or set SWARMD_STATE_DIR, or use `supervisorctl update`"
    )
