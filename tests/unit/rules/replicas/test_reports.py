"""Port conflicts, and the output of a failed deployment."""

from types import SimpleNamespace

import pytest

from swarmd import api
from swarmd.api.networks import NODES
from swarmd.api.protos.deployments_pb2 import Deployment
from swarmd.ctl.rollout import following
from swarmd.rules.labels import KEPT_DEFAULTS, STACK
from workers.agent.networks.ingress.listeners import ANY_ADDRESS
from workers.agent.networks.ingress.plan import PublishedPort, Rival
from workers.agent.networks.ingress.port_conflicts import find_errors


@pytest.mark.parametrize(
    ("listen", "address", "owner", "expected"),
    [
        (None, ANY_ADDRESS, "", ["web"]),
        (None, "127.0.0.1", "", ["web"]),
        (None, "127.0.0.53", "", []),
        (("10.0.0.1",), "10.0.0.1", "", ["web"]),
        (("10.0.0.1",), "127.0.0.1", "", []),
        (None, ANY_ADDRESS, "other", ["other"]),
        (None, ANY_ADDRESS, "published", []),
    ],
)
def test_conflict_is_reported_by_the_task_that_loses_its_clients(listen, address, owner, expected):
    tasks = [
        api.Task(id=name, service_annotations={"name": name})
        for name in ("web", "other", "published")
    ]
    tasks[2].endpoint.ports.add(target_port=80, published_port=8080)
    ports = [PublishedPort("tcp", 80, "web", listen=listen), PublishedPort("udp", 80, "other")]
    assert (
        list(find_errors([Rival(("tcp", 80), address, "nginx", owner)], ports, tasks)) == expected
    )


@pytest.mark.parametrize(
    ("kept", "network", "expected"),
    [("isolate=true", "default", ["db"]), ("isolate=true", "back", []), ("", "default", [])],
)
def test_default_isolation_does_not_hide_a_conflict(kept, network, expected):
    labels = {STACK: "shop", KEPT_DEFAULTS: kept, "swarmd.isolate": "true"}
    task = api.Task(id="db", service_annotations={"name": "shop_db", "labels": labels})
    task.spec.container.image = "host"
    overlay = {"id": "n", "driver_state": {"name": NODES}}
    overlay["spec"] = {"annotations": {"name": f"shop_{network}"}}
    task.networks.add(network=overlay, addresses=["10.0.1.2/24"])
    rival = Rival(("tcp", 80), ANY_ADDRESS, "redis", "db")
    assert list(find_errors([rival], [PublishedPort("tcp", 80, "web")], [task])) == expected


async def test_client_fetches_missing_output_once():
    requested, known = [], {}

    async def subscribe(request):
        requested.extend(request.selector.task_ids)
        yield api.SubscribeLogsMessage(messages=[{"data": b"late\n"}])

    control = SimpleNamespace(logs=SimpleNamespace(SubscribeLogs=subscribe))
    for _ in range(2):
        deployment = Deployment(
            failures=[{"task_id": "a"}, {"task_id": "b", "output": ["own"]}, {}]
        )
        await following._add_missing_output(control, deployment, known)
        assert [item.output for item in deployment.failures] == [["late"], ["own"], []]
    assert requested == ["a"]
