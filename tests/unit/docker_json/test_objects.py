"""The whole shapes, on which scripts around `swarmctl … --format` stand."""

import json
from pathlib import Path

import pytest

from swarmd import api
from swarmd.docker_json.objects import to_full_json
from tests.unit.docker_json.samples import populate

KNOWN = json.loads(Path(__file__).with_name("whole_objects.json").read_text())


@pytest.mark.parametrize("kind", KNOWN)
def test_every_field_stands_where_scripts_have_always_found_it(kind: str):
    shown = to_full_json(populate(getattr(api, kind)))
    assert json.dumps(KNOWN[kind]) == json.dumps(shown)


@pytest.mark.parametrize("kind", KNOWN)
def test_an_empty_object_has_the_same_fields_for_templates(kind: str):
    assert list(KNOWN[kind]) == list(to_full_json(getattr(api, kind)()))
