"""Engine selection."""

import pytest

from swarmd import api
from swarmd.rules.scheduling.engines import EngineKind, engine_of


@pytest.mark.parametrize(
    ("spec", "engine"),
    [
        ({"container": {"image": "host"}}, EngineKind.SUPERVISOR),
        ({"container": {"image": "docker.io/library/host:latest"}}, EngineKind.SUPERVISOR),
        ({"container": {"image": "nginx"}}, EngineKind.DOCKER),
        ({"attachment": {"container_id": "c"}}, EngineKind.DOCKER),
        ({"generic": {"kind": "plugin"}}, None),
        ({}, None),
    ],
)
def test_engine_depends_on_runtime_and_image(spec, engine) -> None:
    assert engine is engine_of(api.Task(spec=api.TaskSpec(**spec)))
