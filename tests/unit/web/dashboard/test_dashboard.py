"""Dashboard views, login links and the update feed."""

import asyncio

import pytest

from swarmd import api
from swarmd.api import times
from swarmd.api.protos.condition_pb2 import GetConditionResponse, NodeCondition
from swarmd.api.protos.explain_pb2 import FilterVerdict, NodeVerdict, Placement
from swarmd.api.protos.states_pb2 import ServiceState
from swarmd.api.protos.stats_pb2 import TaskStats
from swarmd.errors import UnavailableError
from tests.fakes.clock import FakeClock
from tests.support.objects import builders
from workers.web.dashboard.app import DashboardApp
from workers.web.dashboard.details import placement_view
from workers.web.dashboard.feed import Feed
from workers.web.dashboard.links import LINK_SECONDS, SESSION_IDLE_SECONDS, Links, Permissions
from workers.web.dashboard.usage import HISTORY_SECONDS, UsageHistory
from workers.web.dashboard.views import (
    cluster_view,
    find_problems,
    node_view,
    service_view,
    vitals_view,
)
from workers.web.http.messages import Request

State = api.TaskState
NOW = 1_700_000_000.0


def running(service, **fields):
    return builders.task(service, state=State.RUNNING, **fields)


def failed(service, ago):
    task = builders.task(service, state=State.FAILED, desired_state=State.SHUTDOWN)
    task.status.err = "exit 3"
    task.status.timestamp.CopyFrom(times.timestamp(NOW - ago))
    return task


def test_swarm_cronjob_service_takes_its_last_run_from_its_tasks():
    labels = {"swarm.cronjob.enable": "true", "swarm.cronjob.schedule": "* * * * *"}
    job = builders.service("job", replicas=0, labels=labels)
    schedule = service_view(job, ServiceState(), [failed(job, 1)], NOW)["schedule"]
    assert ("failed: exit 3", NOW + 40) == (schedule["last"]["outcome"], schedule["next"])


def test_node_view_counts_active_tasks_and_reservations():
    web = builders.service("web")
    node = builders.node(id="a")
    tasks = [running(web), running(web), failed(web, 1)]
    for task in tasks:
        task.spec.resources.reservations.nano_cpus = 500_000_000
    view = node_view(node, tasks)
    assert ([(web.id, 2)], 1.0) == (view["tasks"], view["cpus"][0])


def test_problems_are_sorted_by_severity_and_suggest_command():
    ok = {"name": "web", "state": "running", "why": "", "problem": False, "severity": 9}
    bad = {"name": "db", "state": "failing", "why": "exit code 3", "problem": True, "severity": 0}
    up = {"name": "one", "state": "ready", "manager": False, "degraded": False, "problems": []}
    down = up | {"name": "two", "state": "down", "manager": True}
    assert [] == [*find_problems({"a": up}, {"w": ok})]
    failing = ("db is failing: exit code 3", "swarmd explain db")
    assert [failing] == [*find_problems({}, {"w": ok, "d": bad})]
    first, second = find_problems({"a": up, "b": down}, {"d": bad})
    assert first[0].startswith("manager two is down")
    assert failing == second


def test_cluster_warnings_are_listed_last():
    condition = GetConditionResponse(warnings=[{"sentence": "no backup", "command": "backup"}])
    bad = {"name": "db", "state": "failing", "why": "exit code 3", "problem": True, "severity": 0}
    view = cluster_view(condition, {}, {"d": bad})
    assert ["db is failing: exit code 3", "no backup"] == [message for message, _ in view["wrong"]]


def test_resource_usage_is_rounded():
    def view(percent):
        use = NodeCondition.Use(cpu_percent=percent, memory_bytes=1 << 30)
        return vitals_view(NodeCondition(use=use), 4 << 30)

    assert view(33) == view(36)
    assert (35, 25) == (view(33)["cpu"], view(33)["memory"])
    assert None is vitals_view(NodeCondition(), 4 << 30)["cpu"], "Docker agents report no usage"


def test_node_is_listed_under_first_failing_filter():
    def verdict(name, *failing):
        results = [
            FilterVerdict(filter=filter_name, passes=True)
            if filter_name not in failing
            else FilterVerdict(filter=filter_name, detail=f"no {filter_name}")
            for filter_name in ("resources", "constraint")
        ]
        return NodeVerdict(hostname=name, fits=not failing, filters=results)

    verdicts = [verdict("a", "resources", "constraint"), verdict("b", "constraint"), verdict("c")]
    view = placement_view(Placement(nodes=verdicts, node_count=3, fitting_count=1))
    assert [
        ["resources", [("no resources", ["a"])]],
        ["constraint", [("no constraint", ["b"])]],
    ] == view["filters"]


def test_link_is_single_use_expires_and_can_be_revoked():
    clock = FakeClock()
    links = Links(clock)
    key = links.create(Permissions(read_only=True))
    session = links.redeem(key)
    assert Permissions(read_only=True) == links.session(session).permissions
    assert None is links.redeem(key)
    old = links.create(Permissions(read_only=False))
    clock.advance(seconds=LINK_SECONDS + 1)
    assert None is links.redeem(old)
    session = links.redeem(links.create(Permissions(read_only=True)))
    links.revoke_all()
    assert None is links.session(session)


class FailingHost:
    """A host whose connection attempt blocks until `release` is set, and then fails."""

    def __init__(self, error):
        self.connecting, self.release = asyncio.Event(), asyncio.Event()
        self._error = error

    async def channel(self):
        self.connecting.set()
        await self.release.wait()
        raise self._error


@pytest.mark.parametrize("error", [UnavailableError("gone"), KeyError("internal bug")])
async def test_feed_reports_lost_manager_only_after_connecting_fails(error):
    host = FailingHost(error)
    changes = Feed(host).changes()
    first = asyncio.ensure_future(anext(changes))
    await host.connecting.wait()
    assert not first.done()
    host.release.set()
    assert {"lost": True} == await asyncio.wait_for(first, 60)
    await changes.aclose()


def test_feed_evicts_removed_services_and_resynchronizes_slow_readers():
    feed = Feed(None)
    for index in range(1100):
        service = builders.service(f"web{index}")
        task = running(service)
        for removed in (False, True):
            feed._update_object("service", service, removed=removed)
            feed._update_object("task", task, removed=removed)
            feed._rebuild_views({service.id}, {})
    assert {} == feed._task_ids
    assert len(feed._serials) < 1000
    assert feed._changes_since(1)["all"]
    assert not feed._changes_since(feed._serial - 2)["all"]


def test_usage_history_sums_tasks_survives_restarts_and_expires():
    def stats(task_id: str, cpu: float, uptime: float) -> dict[str, TaskStats]:
        values = {"cpu_seconds": cpu, "uptime_seconds": uptime, "memory_bytes": 100}
        return {task_id: TaskStats(task_id=task_id, service_id="web", **values)}

    history = UsageHistory()
    before = stats("a", 50, 100) | stats("b", 50, 100)
    history.add(before, stats("a", 51, 105) | stats("b", 1, 2), now=1000)
    assert history.view("web", 1000)["points"] == [(1000, 20 + 50, 200, 2)]
    history.add({}, {}, now=1001 + HISTORY_SECONDS)
    assert history.view("web", 1000)["points"] == []


async def test_session_expires_after_its_last_stream_is_closed():
    clock, host = FakeClock(), FailingHost(UnavailableError("gone"))
    host.release.set()
    links = Links(clock)
    app = DashboardApp(host, links)
    used, unused = (links.redeem(links.create(Permissions(read_only=True))) for _ in range(2))

    async def get(token):
        headers = {"host": "localhost:1", "authorization": f"Bearer {token}"}
        return await app(Request(method="GET", path="/live", headers=headers, body=None))

    stream = (await get(used)).body
    await anext(stream)
    clock.advance(seconds=SESSION_IDLE_SECONDS + 1)
    assert 403 == (await get(unused)).status
    assert links.session(used)
    await stream.aclose()
    clock.advance(seconds=SESSION_IDLE_SECONDS - 1)
    assert links.session(used)
    clock.advance(seconds=2)
    assert 403 == (await get(used)).status
