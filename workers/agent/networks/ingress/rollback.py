"""Detect a pending rollback to a release that would not maintain this release's network rules."""

import sys
from pathlib import Path


def is_pending() -> bool:
    """Return whether `deploy/install --back` has selected 0.2.0 or older for the next start."""
    return (Path(sys.prefix) / "remove-network-rules").exists()
