"""A batch of seeds that runs once and is shared by the simulation tests."""

import os
from pathlib import Path
from unittest import mock

import pytest

from workers.simulation.runner import Summary, run_many
from workers.simulation.scenario import Plan

SEEDS = 50
_TIMEOUT_SECONDS = 1800  # deploy/test runs these tests at a low priority


def pytest_collection_modifyitems(items):
    for item in items:
        if item.path.parent == Path(__file__).parent:
            item.add_marker(pytest.mark.timeout(_TIMEOUT_SECONDS))


@pytest.fixture(scope="session")
def summary():
    """Run the seeds in two processes, with the same hash seed that a replay uses."""
    total = Summary()
    with mock.patch.dict(os.environ, PYTHONHASHSEED="0"):
        for part in run_many(Plan(), seeds=SEEDS, jobs=2):
            total.add(part)
        # With every kind of fault to choose from, these seeds may never reject a task.
        for part in run_many(Plan(faults=("tasks",), seconds=30), seeds=6, jobs=2):
            assert [] == part.violations
            total.transitions.update(part.transitions)
        # They may also miss the rules of rollbacks, and restarts without a manager.
        for part in (
            *run_many(Plan(faults=("deployments",), seconds=30), seeds=4, jobs=2),
            *run_many(Plan(faults=("deployments",), seconds=30), first=11, seeds=1, jobs=2),
            *run_many(Plan(faults=("isolated-crash",)), first=26, seeds=1, jobs=2),
        ):
            assert [] == part.violations
            total.checks.update(part.checks)
    return total
