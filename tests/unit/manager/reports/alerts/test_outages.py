"""Alerts for planned and unplanned outages, and their resolution in Alertmanager's terms."""

import json
from dataclasses import asdict

import pytest

from swarmd import api
from swarmd.api import nodes
from swarmd.api.protos.proxy_pb2 import Domain
from swarmd.rpc import rolls
from tests.support.objects import builders
from tests.support.objects.store_helpers import add, edit
from tests.unit.manager.reports.alerts.cluster import State, new_node, new_service
from workers.manager.reports.condition import abandoned_rolls

SHUT_DOWN = {"state": "DOWN", "message": "node was shut down"}


def severities(cluster):
    return [(alert["event"], alert["severity"]) for alert in cluster.sent]


def firing(cluster):
    """Return the labels of the alerts that Alertmanager would still have."""
    active = {}
    for alert in (alert for request in cluster.sent for alert in request):
        key = tuple(sorted(alert["labels"].items()))
        if "startsAt" in alert:
            active[key] = alert["labels"]
        else:
            assert active.pop(key, None), f"nothing to resolve: {alert}"
    return list(active.values())


async def set_status(cluster, node, seconds=1, **status):
    await edit(cluster.store, node, lambda node: node.status.CopyFrom(api.NodeStatus(**status)))
    await cluster.run_for(seconds, steps=20)


async def test_clean_shutdown_is_a_warning_that_becomes_critical_once(cluster):
    await cluster.configure(alert_interval="1h")
    node = await new_node(cluster)
    await set_status(cluster, node, 280, **SHUT_DOWN)
    assert severities(cluster) == [("node.down", "warning")]
    await cluster.run_for(40)
    await cluster.elect()
    await cluster.run_for(400)
    await set_status(cluster, node, state="READY")
    assert severities(cluster)[1:] == [("node.down", "critical"), ("node.recovered", "critical")]


async def test_time_without_a_leader_does_not_count_for_a_shutdown(cluster):
    node = await new_node(cluster)
    await set_status(cluster, node, **SHUT_DOWN)
    await cluster.depose()
    await cluster.run_for(3600)
    await cluster.elect()
    await set_status(cluster, node, state="READY")
    assert severities(cluster) == [("node.down", "warning"), ("node.recovered", "warning")]


@pytest.mark.parametrize(
    ("mark", "expected"), [({}, "critical"), ({nodes.REBOOTING: ""}, "warning")]
)
async def test_missed_heartbeats_are_critical_except_in_a_roll(cluster, mark, expected):
    node = await new_node(cluster)
    await edit(cluster.store, node, lambda node: node.spec.annotations.labels.update(mark))
    await set_status(cluster, node, state="DOWN", message="heartbeat failure")
    assert severities(cluster) == [("node.down", expected)]


@pytest.mark.parametrize(("seconds", "severity"), [(30, "warning"), (330, "critical")])
async def test_recovery_resolves_a_shutdown_in_alertmanager(cluster, seconds, severity):
    await cluster.configure(alert_format="alertmanager")
    node = await new_node(cluster)
    await set_status(cluster, node, seconds, **SHUT_DOWN)
    assert [labels["severity"] for labels in firing(cluster)] == [severity]
    await set_status(cluster, node, state="READY")
    assert firing(cluster) == []


@pytest.mark.parametrize("end", ["domain.recovered", "domain.removed", "service.removed"])
async def test_each_end_of_a_domain_error_resolves_it_in_alertmanager(cluster, end):
    await cluster.configure(alert_format="alertmanager")
    service = await new_service(cluster, replicas=0)
    domain = Domain(id="shop.example", service_id=service.id, error="refused")
    await add(cluster.store, domain)
    await cluster.run_for(1000, steps=20)
    (labels,) = firing(cluster)
    assert (labels["alertname"], labels["domain"]) == ("SwarmdDomainFailed", "shop.example")
    if end == "domain.recovered":
        await edit(cluster.store, domain, lambda domain: domain.ClearField("error"))
    elif end == "domain.removed":
        await cluster.store.update(lambda tx: tx.domains.delete(domain.id))
    else:
        await cluster.store.update(lambda tx: tx.services.delete(service.id))
    await cluster.run_for(120)
    assert (firing(cluster), cluster.sent[-1][0]["annotations"]["event"]) == ([], end)


async def report_outage(cluster, node, **fields):
    now = cluster.clock.now()
    await edit(cluster.store, node, lambda n: n.description.outages.add(noticed_at=now, **fields))


async def test_outage_is_reported_once_with_its_cause_time_and_programs(cluster):
    node, web = await new_node(cluster), await new_service(cluster, replicas=0)
    await cluster.depose()
    await report_outage(
        cluster, node, source="host", alive_at=86400, service_ids=[web.id], service_count=3
    )
    for _ in range(2):
        await cluster.elect()
        await cluster.run_for(400)
    await report_outage(cluster, node, source="supervisord", service_count=1)
    await cluster.run_for(1)
    await cluster.elect()
    await cluster.run_for(400)
    assert severities(cluster) == [("node.outage", "warning")] * 2
    power, engine = (alert["text"] for alert in cluster.sent)
    assert "power cut" in power
    assert power.endswith("alive at 1970-01-02T00:00:00Z; this stopped 3 programs: web and 2 more")
    assert "lost its supervisord" in engine


async def test_outage_before_the_first_target_is_not_reported(cluster):
    await cluster.configure(alert_webhook="")
    await report_outage(cluster, await new_node(cluster), source="host")
    await cluster.run_for(10)
    await cluster.configure(alert_webhook="http://127.0.0.1/")
    await cluster.run_for(10)
    assert cluster.events == []


@pytest.mark.parametrize(
    ("ended", "expected"),
    [
        ({"state": "FAILED", "err": "task: non-zero exit (3)"}, ["service.exited"]),
        ({"state": "COMPLETE"}, []),
        ({"state": "FAILED", "err": "the host that ran task t is gone, and the task with it"}, []),
    ],
)
async def test_only_a_crash_without_a_manager_is_reported(cluster, ended, expected):
    task = builders.task(await new_service(cluster), state=State.RUNNING)
    await add(cluster.store, task)
    await edit(cluster.store, task, lambda task: task.status.local_exits.add(at=86400, **ended))
    await cluster.run_for(400)
    await edit(cluster.store, task, lambda task: setattr(task.status, "message", "reloaded"))
    await cluster.run_for(400)
    assert cluster.events == expected
    assert all(alert["text"].startswith("at 1970-01-02T00:00:00Z") for alert in cluster.sent)


async def test_new_leader_reports_a_stored_crash_once(cluster):
    service = await new_service(cluster)
    await cluster.depose()
    await cluster.crash(service, 1, uptime=10)
    for _ in range(2):
        await cluster.elect()
        await cluster.run_for(400)
    assert cluster.events == ["service.exited"]


async def test_crash_every_65_seconds_is_one_problem(cluster):
    await cluster.crash(await new_service(cluster), 12, uptime=65)
    assert [event for event in cluster.events if event != "service.exited"] == [
        "service.crash-loop"
    ]
    await cluster.run_for(70)
    assert cluster.events[-1] == "service.recovered"


def roll(holder, *, is_refreshed=True, node_id=""):
    position = rolls.Position("digest", holder=holder, finished=["a"], node_id=node_id)
    resource = api.Resource(id="roll", kind=rolls.NAME, annotations={"name": rolls.NAME})
    if is_refreshed:
        resource.annotations.labels[rolls.REFRESH_LABEL] = "true"
    resource.payload.type_url = rolls.FORMAT
    resource.payload.value = json.dumps(asdict(position)).encode()
    return resource


@pytest.mark.parametrize(
    ("holder", "is_refreshed", "seconds"), [("", True, 60), ("p", True, 60), ("p", False, 3600)]
)
async def test_abandoned_roll_is_reported_until_it_ends(cluster, holder, is_refreshed, seconds):
    await add(cluster.store, roll(holder, is_refreshed=is_refreshed))
    await cluster.run_for(0)
    await cluster.run_for(seconds - 5)
    assert cluster.events == []
    await cluster.run_for(10)
    await cluster.store.update(lambda tx: tx.resources.delete("roll"))
    await cluster.run_for(1)
    assert cluster.events == ["roll.abandoned", "roll.resumed"]


async def test_running_roll_is_not_reported(cluster):
    await add(cluster.store, resource := roll("process 1"))
    for number in range(20):
        await cluster.run_for(rolls.REFRESH_SECONDS)
        await edit(
            cluster.store, resource, lambda r, n=number: r.annotations.labels.update(n=str(n))
        )
    assert cluster.events == []


async def test_roll_names_the_node_that_it_holds(cluster):
    node = builders.node()
    node.description.hostname, node.spec.availability = "web2", node.spec.PAUSE
    node.spec.annotations.labels[nodes.REBOOTING] = "active"
    await add(cluster.store, node, roll("", node_id=node.id))
    found = abandoned_rolls.find(cluster.store.view())
    assert found.description == "a roll has stopped after 1 node, and left web2 paused"
    assert (found.holds_node, found.command) == (True, "swarmctl node roll --reboot")


async def test_manager_that_stays_out_of_the_quorum_is_degraded(cluster):
    async def report(reachability, seconds):
        def change(node):
            node.role = node.spec.desired_role = api.NodeRole.MANAGER
            node.manager_status.CopyFrom(api.ManagerStatus(addr="a:1", reachability=reachability))

        await edit(cluster.store, node, change)
        await cluster.run_for(seconds, steps=10)

    node = await new_node(cluster)
    await report("UNREACHABLE", 30)
    await report("REACHABLE", 30)
    assert cluster.sent == []
    await report("UNREACHABLE", 50)
    await report("REACHABLE", 1)
    assert severities(cluster) == [
        ("node.degraded", "critical"),
        ("node.problem-resolved", "critical"),
    ]
