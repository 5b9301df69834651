"""The default update order of a service with domains."""

import pytest

from swarmd import api
from tests.support.objects.compose import stack

SITE = "x-swarmd: {domains: [a.test]%s}"
PROCESS = "image: host, command: serve"


@pytest.mark.parametrize(
    ("keys", "expected"),
    [
        (f"image: web, {SITE % ''}", (True, True)),
        (f"{PROCESS}, {SITE % ', auto_port: true'}", (True, True)),
        (f"image: web, {SITE % ''}, deploy: {{update_config: {{delay: 1s}}}}", (True, True)),
        (
            f"image: web, {SITE % ''}, deploy: {{update_config: {{order: stop-first}}}}",
            (False, False),
        ),
        (f"image: web, {SITE % ''}, volumes: ['/data:/data']", (False, False)),
        (f"{PROCESS}, {SITE % ', domain_port: 8000'}", (False, False)),
        (f"{PROCESS}, {SITE % ', auto_port: true, data_directory: true'}", (False, False)),
        ("image: web", (False, False)),
    ],
)
def test_order(keys: str, expected: tuple[bool, bool]):
    (spec,) = stack(f"services: {{web: {{{keys}}}}}").services.values()
    configs = (spec.update, spec.rollback)
    assert tuple(config.order == api.UpdateConfig.START_FIRST for config in configs) == expected
    assert all(config.parallelism == 1 for config in configs if config.ByteSize())
