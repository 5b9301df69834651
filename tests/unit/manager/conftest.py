"""Fail a test in which a component survived an exception that the test did not provoke."""

import pytest

from swarmd.store import faults


@pytest.fixture
def provokes_faults() -> None:
    """Allow components to report faults."""


@pytest.fixture(autouse=True)
def _no_faults(request, caplog):
    yield
    if "provokes_faults" not in request.fixturenames:
        records = caplog.get_records("call")
        assert [] == [record.exc_info for record in records if record.name == faults.log.name]
