"""The format of lease files."""

import json
import time

import pytest

from workers.agent.leases import lease_file

TERMS = lease_file.Terms("task", seconds=600, grace_seconds=10, engine_url="", container="")


@pytest.fixture
def path(tmp_path):
    path = lease_file.path_of(tmp_path, TERMS.task_id)
    lease_file.write(path, TERMS, 1.5)
    return path


def test_terms_and_deadline_are_read_back(path):
    assert (TERMS, 1.5) == (lease_file.read(path), lease_file.get_deadline(path, TERMS))


@pytest.mark.parametrize("change", [{"version": 2}, {"boot_id": "earlier"}, {"terms": {}}])
def test_file_of_another_version_or_boot_is_no_lease(path, change):
    path.write_text(json.dumps(json.loads(path.read_text()) | change))
    assert lease_file.read(path) is None


def test_touched_or_deleted_file_has_expired(path):
    lease_file.set_deadline(path, time.time())
    assert 0 == lease_file.get_deadline(path, TERMS)
    path.unlink()
    assert 0 == lease_file.get_deadline(path, TERMS)
