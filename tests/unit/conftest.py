"""Fixtures for all unit tests."""

from pathlib import Path

import pytest

from swarmd.state import state_dir


@pytest.fixture
def lingering_user(monkeypatch: pytest.MonkeyPatch) -> None:
    """Give nodes a runtime directory, which a regular user has only with lingering enabled."""
    monkeypatch.setattr(state_dir, "lasting_parents", lambda: [Path("/dev/shm")])
