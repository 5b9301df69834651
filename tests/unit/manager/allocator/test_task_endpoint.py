"""A task that keeps an older version of its service keeps that version's ports."""

import pytest

from swarmd import api
from workers.manager.allocator.ports import task_endpoint

HOST = api.PortConfig.PublishMode.HOST
DYNAMIC = api.PortConfig(target_port=80)
ALLOCATED = api.PortConfig(target_port=80, published_port=30000)
OLD, NEW = (api.PortConfig(published_port=port, publish_mode=HOST) for port in (8080, 8081))


@pytest.mark.parametrize(
    ("version", "requested", "expected"),
    [(2, [DYNAMIC, NEW], [ALLOCATED, NEW]), (1, [DYNAMIC, OLD], [ALLOCATED, OLD]), (1, [], [])],
)
def test_ports_follow_the_version_of_the_task(version, requested, expected):
    service = api.Service(
        spec_version={"index": 2},
        endpoint={
            "spec": {"ports": [DYNAMIC, NEW]},
            "ports": [ALLOCATED, NEW],
            "virtual_ips": [{"addr": "10.0.0.2/24"}],
        },
    )
    task = api.Task(spec_version={"index": version}, endpoint={"spec": {"ports": requested}})
    endpoint = task_endpoint(task, service)
    assert (list(endpoint.ports), list(endpoint.spec.ports)) == (expected, requested)
    assert endpoint.virtual_ips == service.endpoint.virtual_ips
