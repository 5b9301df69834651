"""The full JSON form of each object must stay stable for scripts that use `swarmctl --format`."""

import json
from pathlib import Path

import pytest

from swarmd import api
from swarmd.features.docker_json.objects import to_full_json
from tests.unit.features.docker_json.samples import populate

EXPECTED = json.loads(Path(__file__).with_name("full_objects.json").read_text())


@pytest.mark.parametrize("kind", EXPECTED)
def test_full_json_matches_golden_file(kind: str):
    actual = to_full_json(populate(getattr(api, kind)))
    assert json.dumps(EXPECTED[kind]) == json.dumps(actual)


@pytest.mark.parametrize("kind", EXPECTED)
def test_empty_object_has_same_top_level_fields(kind: str):
    assert list(EXPECTED[kind]) == list(to_full_json(getattr(api, kind)()))
