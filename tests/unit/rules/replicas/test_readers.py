"""Every state goes through every reader, and they agree."""

import asyncio
import copy
from types import SimpleNamespace

import pytest

from swarmd import api
from swarmd.api.protos.deployments_pb2 import Deployment
from swarmd.api.protos.explain_pb2 import ExplainServiceResponse
from swarmd.api.protos.states_pb2 import ListStatesRequest
from swarmd.ctl.daily import screens
from swarmd.ctl.json_messages import Program
from swarmd.ctl.views import explanations, states
from swarmd.rules import json_form
from swarmd.rules.display import absences
from swarmd.rules.replicas import messages, sources, state, summary
from swarmd.store import MemoryBackend, Store
from tests.fakes.clock import FakeClock
from tests.support.objects import store_helpers
from tests.unit.manager.reports.alerts.cluster import Cluster
from tests.unit.rules.replicas.cases import CASES, NOW, Case, exits, up, web
from workers.manager.deployments import statuses
from workers.manager.reports.alerts import targets
from workers.manager.reports.monitoring import metrics
from workers.manager.reports.states import StatesApi
from workers.web.dashboard import views

PROBLEMS = (
    "failing",
    "failed",
    "unhealthy",
    "unreachable",
    "overdue",
    "paused",
    "pending",
    "waiting",
)


async def load(cluster, case):
    """Store the objects, each task at the time of its creation."""
    clock = cluster.clock
    clock.set(seconds=NOW - 1 - clock.now())
    await cluster.configure(alert_webhook="http://127.0.0.1/")
    for task in case.tasks:
        clock.set(seconds=task.meta.created_at.seconds - clock.now())
        await store_helpers.add(cluster.store, copy.deepcopy(task))
    clock.set(seconds=NOW - clock.now())
    await store_helpers.add(cluster.store, *copy.deepcopy(case.stored))


@pytest.mark.parametrize("name", CASES)
async def test_readers_agree(name, monkeypatch, capsys):
    case, clock = CASES[name], FakeClock()
    word, service = case.answer.partition(":")[0], case.service
    async with Store(MemoryBackend(), clock) as store:
        cluster = Cluster(store, clock)
        await load(cluster, case)
        request = ListStatesRequest(service_ids=[service.id], node_id="a", max_replicas=9)
        (answer,) = (await StatesApi(store, clock).ListStates(request, None)).states

        explained = explanations.service_details(service, ExplainServiceResponse(), answer)["State"]
        assert explained.startswith(case.answer)
        problems = [f"web is {explained}"] if word in PROBLEMS or case.follows_crash else []
        states.print_notes([answer])
        assert problems == capsys.readouterr().err.splitlines()

        row = Program(json_form.encode(messages.program(case.summarize())))
        assert word == row.state.state
        assert bool(problems) == row.state.has_problem
        assert bool(problems) == ("has a problem" in screens.describe_problems([row]))
        screens.show_table([row])
        causes = len(problems) + (name == "schedule was removed")
        assert 3 + causes == len(capsys.readouterr().out.splitlines()), "one cause"

        view = views.service_view(service, answer, case.tasks, NOW)
        assert word == view["state"]
        banners = [text.replace("web is failed", "web has failed") for text in problems]
        assert banners == [text for text, _ in views.find_problems({}, {"web": view})]

        listed = {row.state for row in absences.not_working([answer])}
        is_partial = name == "one of two is stopped"
        assert listed == {"stopped" if is_partial else word} or not (listed or problems)

        monkeypatch.setattr(metrics, "time", SimpleNamespace(time=clock.now))
        collector = metrics.StoreCollector(
            store, asyncio.get_running_loop(), metrics.ServiceCounters(store)
        )
        samples = [
            sample.labels for family in await collector._collect() for sample in family.samples
        ]
        assert {"service": "web", "state": word} in samples

        deployment, member = (
            Deployment(since={"seconds": NOW}),
            Deployment.Member(service_id=service.id),
        )
        assert (
            case.wait
            == statuses.get_status(store.view(), deployment, member, NOW).progress.verdict.value
        )

        assert case.summarize().state == word, "a client of an older manager"
        if not (
            case.is_node_down
            or case.is_held
            or service.HasField("update_status")
            or name.startswith("no ")
        ):
            local = [summary.Summary(facts) for facts in sources.of_node(case.tasks, NOW)]
            assert all(item.state == word for item in local if item.replicas), (
                "a node without a manager"
            )

        monkeypatch.setitem(targets.SENDERS, "webhook", cluster.post)
        await cluster.elect()
        await cluster.run_for(310, steps=3)
        await cluster.depose()
        assert case.alert.split() == [
            alert["event"] for alert in cluster.sent if alert["service"] == "web"
        ]


def test_cases_cover_every_state_and_rule():
    summaries = [case.summarize() for case in CASES.values()]
    replicas = [replica for item in summaries for replica in item.replicas]
    assert set(state.State) == {item.state for item in summaries}
    for rules, subjects in ((state.RULES, replicas), (summary.RULES, summaries)):
        assert set(rules) == {
            next(rule for rule in rules if rule.applies(item)) for item in subjects
        }


@pytest.mark.parametrize(("began_ago", "cause"), [(600, "paused its update"), (5, "its message")])
def test_paused_update_is_not_blamed_on_an_earlier_crash(began_ago, cause, capsys):
    service = web(update=api.UpdateStatus.PAUSED)
    service.update_status.started_at.seconds = int(NOW - began_ago)
    case = Case(service, [*exits(500), up(2)], "paused")
    screens.show_table([Program(json_form.encode(messages.program(case.summarize())))])
    assert cause in capsys.readouterr().out
