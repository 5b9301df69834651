"""The alerts of a single server use none of a cluster's terms."""

import json
import re

import pytest

from swarmd import api
from swarmd.api import tasks
from swarmd.api.conditions import NodeCondition, TaskCondition, UpdateCondition
from swarmd.api.protos.alerts_pb2 import Alert, AlertTopic
from swarmd.api.protos.proxy_pb2 import Domain
from swarmd.rules.jobs.runs import Run
from swarmd.rules.scheduling import node_problems
from swarmd.rules.scheduling.node_problems import ProblemKind
from tests.support.objects import builders, job_runs
from tests.support.objects.store_helpers import add
from tests.support.paths import ROOT
from tests.unit.manager.reports.alerts.cluster import new_job, new_service
from tests.unit.rules.replicas.cases import CASES, NOW
from workers.manager.reports.alerts import detection, formats, notices, outages
from workers.manager.reports.alerts.text import plain

TERMS = re.compile(r"(?i)\b(?:agent|cluster|leader|manager|node|quorum|slot|task)s?\b")
ID = "x3k9d0a7u2m5c8q1w4e6r9t2y"
ERRORS = (
    "task: non-zero exit (3)",
    "task: unhealthy: the task does not listen on port 80",
    "task: cannot start beside the previous task, which has bound /a itself",
    "dir: /srv does not exist; create it on this node",
    f"failed to manage task web.1.{ID}: cannot write the task's files",
    "no suitable node (insufficient resources on 1 node)",
    "the agent keeps failing",
    tasks.engine_lost_message(ID),
    TaskCondition.DATA_LOCKED.text(ID),
)


def about_the_server(tx):
    node = builders.node("shop")
    node.manager_status.leader = True
    node.description.outages.add(source="host", noticed_at=1, service_count=2)
    node.description.outages.add(source="supervisord", noticed_at=2)
    yield from detection.observe_outages(tx, node, 0)
    yield from (detection.missing_agent(node), detection.missing_node(node))
    yield from detection.observe_node(tx, node)
    kinds = set(ProblemKind) - {ProblemKind.VERSION}
    for error in ERRORS:
        node.description.engine.ClearField("plugins")
        node_problems.describe(node.description, dict.fromkeys(kinds, error))
        yield from detection.observe_node(tx, node)
    for condition in (NodeCondition.SHUT_DOWN, NodeCondition.MISSED_HEARTBEATS):
        node.status.CopyFrom(api.NodeStatus(state="DOWN", message=condition.text()))
        yield from detection.observe_node(tx, node)


def about_programs(tx, service, job):
    for name in CASES.keys() - {"volume stays behind"}:  # That needs a second server.
        case = CASES[name]
        summary = case.summarize()
        yield from outages.observe_job(summary)
        yield from detection.observe_run(case.service, 0)
        for is_down in (summary.has_problem, False):
            yield outages.observe_state(summary, is_down=is_down, stable_at=NOW)
    for error in ERRORS:
        old = builders.task(service, state=api.TaskState.FAILED)
        old.status.err = error
        yield outages.observe_exit(old, service)
        new = builders.task(service, state=api.TaskState.RUNNING, id=old.id)
        new.status.local_exits.add(at=1, state="FAILED", err=error)
        yield from outages.observe_local_exits(new, old, service)
        yield from detection.observe_domain(tx, Domain(id="a", service_id=service.id, error=error))
    yield from detection.observe_domain(tx, Domain(id="a", service_id=service.id))
    status = {"state": "ROLLBACK_PAUSED", "message": UpdateCondition.TASK_FAILED.text("paused", ID)}
    yield from detection.observe_status(tx, api.Service(spec=service.spec, update_status=status))
    job_runs.end(job, NOW, Run.FAILED)
    yield from detection.observe_run(job, 0)
    for name in ("service", "domain-a", "node"):
        topic = AlertTopic(id=f"{name}/a", latest=detection.about(service))
        yield from detection.observe_removal(tx, topic)


def readable(name, message):
    """Return what a person reads. The keys, events and labels of the JSON formats are fixed."""
    if name == "ntfy":
        return f"{message.headers['X-Title']} {message.body.decode()}"
    body = json.loads(message.body)
    return body[0]["annotations"]["summary"] if name == "alertmanager" else body.get("text", body)


async def test_every_alert_of_a_single_server_in_every_format(cluster):
    service, job = await new_service(cluster), await new_job(cluster)
    await add(cluster.store, Domain(id="a", service_id=service.id))
    tx = cluster.store.view()
    found = filter(None, (*about_the_server(tx), *about_programs(tx, service, job)))
    alerts = [(item.alert, item.topic) for item in found]
    alerts.append((Alert(event="test", message="test alert from swarmd"), ""))
    texts = {
        str(readable(name, entry.encode([notices.of(tx, alert, topic, NOW)], NOW)))
        for alert, topic in alerts
        for name, entry in formats.FORMATS.items()
    }
    assert sorted(filter(TERMS.search, texts)) == []

    table = (ROOT / "docs/reference/formats.md").read_text().partition("## Alert events")[2]
    cells = re.findall(r"^\| (`.*?) \|", table.partition("\n#")[0], re.MULTILINE)
    documented = set(re.findall("`(.*?)`", "".join(cells)))
    of_clusters = {event for event in documented if event.startswith(("roll.", "rescheduling."))}
    assert {alert.event for alert, _ in alerts} == documented - of_clusters


@pytest.mark.parametrize(
    "text",
    [
        "service task: automatic rollback",
        "service node is pending: node.1: command: /usr/bin/node is not executable",
        "job task-runner failed; run `swarmd stop --tasks`",
        "server node is down",
    ],
)
def test_names_and_commands_are_kept(text):
    assert plain(text) == text
