"""The data of each release has every kind of object and every file format that the release had.

These are missing:

- The gate of a supervisord.conf stack, the last supervisord and unsaved changes are on a tmpfs.
- `shut-down-v1`, `opened-ports-v1.json` and `STACK.stops-v1` exist only while a task runs or a stop
  is unfinished.
- `stack-units/STACK.v1.json` is written only if systemd runs a supervisord.
- etcd holds the same rows as SQLite, but only for a cluster with several managers.
"""

import fnmatch
import json
from typing import Final

import pytest

import swarmd
from swarmd.store.tables import KIND_BY_NAME
from tests.stored_data import snapshots
from tests.stored_data.snapshots import Record, is_since
from tests.support.versions.releases import RELEASES

KINDS: Final = {
    "0.1.0": "cluster node service task network secret config extension resource volume"
    " breaker journal",
    "0.2.0": "backup",
    "0.3.0": "lease pause command pin revision stack_history setting alert delivery success",
    "0.4.0": "deployment grant",
    "0.5.0": "data proxy domain",
    "0.6.0": "record",
}
# A lease ends with its task, and the pause with the removal of the lost workers.
ONLY_IN_BACKUPS: Final = {"lease", "pause"}
FILES: Final = {
    "0.1.0": "state/worker/tasks.db state/tasks/*/stdout.log state/supervisord.conf",
    "0.2.0": "state/worker/attachments state/worker/discovery",
    "0.3.0": "state/uploads/v1/* state/worker/logs/v1/*/stdout.log state-apps/releases/*.json"
    " state-apps/data/shop_db/1/rows",
    "0.5.0": "state/worker/sites",
    "0.6.0": "state-apps/data/shop_db/1.json site/supervisord.conf",
    "0.7.0": "state/worker/origin-v1 state/worker/outages-v1.json",
}


def until(version: str, table: dict[str, str]) -> set[str]:
    return {word for first in table if is_since(version, first) for word in table[first].split()}


def test_every_kind_has_a_first_version():
    assert until(swarmd.__version__, KINDS) == set(KIND_BY_NAME)


@pytest.mark.parametrize("version", RELEASES)
def test_data_is_complete(version):
    record, kinds = Record.load(version), until(version, KINDS)
    assert set(record.backup) == kinds
    assert set(record.state) | ONLY_IN_BACKUPS == kinds | ONLY_IN_BACKUPS
    files = snapshots.list_files(version)
    assert [name for name in until(version, FILES) if not fnmatch.filter(files, name)] == []
    has_second_env_format = "requires-swarmd-0.6" in json.dumps(record.state["service"])
    assert has_second_env_format == is_since(version, "0.6.0")
