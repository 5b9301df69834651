"""The host's time zone."""

import contextlib
import os
from pathlib import Path
from typing import Final

_UTC_NAMES: Final = ("Etc/UTC", "UTC0", "Etc/Universal")


def read() -> str:
    """Return its name, or "" if it has none. As in cron and systemd, $TZ does not count."""
    zone = os.path.realpath("/etc/localtime").partition("zoneinfo/")[2]
    with contextlib.suppress(OSError):
        zone = zone or Path("/etc/timezone").read_text().strip()
    is_unset = not (zone or Path("/etc/localtime").exists())
    return "UTC" if is_unset or zone in _UTC_NAMES else zone
