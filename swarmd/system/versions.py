"""Compare versions of swarmd, and name the oldest ones that this version can run with.

deploy/python.sh reads both constants from this file.
"""

import re
from typing import Final

from swarmd.errors import InvalidArgumentError

OLDEST_LIVE: Final = "0.8.0"
"""The previous version: the limit of a live upgrade, of a mixed cluster and of going back."""
OLDEST_PLUGIN: Final = "0.6.0"
"""The oldest usable plugin. supervisord keeps its plugin across upgrades, until it restarts."""


def parse_version(text: str) -> tuple[int, ...]:
    if not (match := re.match(r"(\d+)\.(\d+)\.(\d+)", text)):  # a package can add a suffix
        raise InvalidArgumentError(f'invalid version "{text}": must have the form 1.2.3')
    return tuple(map(int, match.groups()))


def is_older(version: str, other: str) -> bool:
    """Compare two versions. An unknown one, which is empty, is neither older nor newer."""
    return bool(version and other) and parse_version(version) < parse_version(other)


def plugin_problem(version: str) -> str:
    """Return why a supervisord with this plugin is unusable, and the fix, or ""."""
    if not is_older(version, OLDEST_PLUGIN):
        return ""
    return (
        f"supervisord still runs the plugin of swarmd {version}, but {OLDEST_PLUGIN} or later is"
        " needed: run `swarmd stop --tasks` and then `swarmd start`, or restart your own"
        " supervisord. This restarts the node's programs"
    )
