"""What the live page shows, and whom it knows."""

import asyncio

import pytest

from swarmd import api
from swarmd.api import times
from swarmd.api.protos.condition_pb2 import GetConditionResponse, NodeCondition
from swarmd.api.protos.explain_pb2 import FilterVerdict, NodeVerdict, Placement
from swarmd.api.protos.governor_pb2 import Breaker
from swarmd.errors import UnavailableError
from tests.fakes.clock import FakeClock
from tests.support import builders
from workers.web.dashboard.details import placement_view
from workers.web.dashboard.feed import Feed
from workers.web.dashboard.links import LINK_SECONDS, Links, Permissions
from workers.web.dashboard.views import (
    cluster_view,
    find_problems,
    node_view,
    service_view,
    vitals_view,
)

State = api.TaskState
NOW = 1_700_000_000.0


def running(service, **fields):
    return builders.task(service, state=State.RUNNING, **fields)


def failed(service, ago):
    task = builders.task(service, state=State.FAILED, desired_state=State.SHUTDOWN)
    task.status.err = "exit 3"
    task.status.timestamp.CopyFrom(times.timestamp(NOW - ago))
    return task


def state(service, *found, breaker=None):
    shape = service_view(service, found, breaker, NOW)
    return shape["state"], shape["why"]


def test_a_service_is_as_bad_as_the_worst_of_it():
    web = builders.service("web", replicas=1)
    assert ("ok", "") == state(web, running(web))
    assert ("ok", "") == state(web, running(web), *[failed(web, 400)] * 3), "that is long ago"
    late = [failed(web, 10) for _ in range(3)]
    assert ("failing", "3 tasks failed of late, the last one: exit 3") == state(web, *late)
    held = Breaker(reason="exit code 3")
    assert "held" == state(web, *late, breaker=held)[0]


def test_a_waiting_service_says_for_what():
    web = builders.service("web", replicas=1)
    waiting = builders.task(web, state=State.PENDING)
    waiting.status.err = "no suitable node"
    assert ("waiting", "no suitable node") == state(web, waiting)


def test_a_node_shows_what_is_reserved_there_and_by_whom():
    web = builders.service("web")
    node = builders.node(id="a")
    tasks = [running(web), running(web), failed(web, 1)]
    for one in tasks:
        one.spec.resources.reservations.nano_cpus = 500_000_000
    shape = node_view(node, tasks)
    assert ([(web.id, 2)], 1.0) == (shape["tasks"], shape["cpus"][0])


def test_the_worst_is_said_with_the_command_that_helps():
    ok = {"name": "web", "state": "ok", "why": ""}
    bad = {"name": "db", "state": "held", "why": "exit code 3"}
    up = {"name": "one", "state": "ready", "manager": False}
    down = {"name": "two", "state": "down", "manager": True}
    assert [] == [*find_problems({"a": up}, {"w": ok})]
    held = ("db is held: exit code 3", "swarmctl explain db")
    assert [held] == [*find_problems({}, {"w": ok, "d": bad})]
    lost, second = find_problems({"a": up, "b": down}, {"d": bad})
    assert lost[0].startswith("manager two is not there")
    assert held == second


def test_what_the_leader_warns_of_comes_last():
    condition = GetConditionResponse(warnings=[{"sentence": "no backup", "command": "backup"}])
    bad = {"name": "db", "state": "held", "why": "exit code 3"}
    shape = cluster_view(condition, {}, {"d": bad})
    assert ["db is held: exit code 3", "no backup"] == [sentence for sentence, _ in shape["wrong"]]


def test_the_load_of_a_host_is_rounded_so_that_small_changes_draw_nothing():
    def shape(percent):
        use = NodeCondition.Use(cpu_percent=percent, memory_bytes=1 << 30)
        return vitals_view(NodeCondition(use=use), 4 << 30)

    assert shape(33) == shape(36)
    assert (35, 25) == (shape(33)["cpu"], shape(33)["memory"])
    assert None is vitals_view(NodeCondition(), 4 << 30)["cpu"], "Docker's agents do not say"


def test_each_node_counts_for_the_first_filter_that_refuses_it():
    def verdict(name, *refused):
        asked = [
            FilterVerdict(filter=one, passes=True)
            if one not in refused
            else FilterVerdict(filter=one, detail=f"no {one}")
            for one in ("resources", "constraint")
        ]
        return NodeVerdict(hostname=name, fits=not refused, filters=asked)

    found = [verdict("a", "resources", "constraint"), verdict("b", "constraint"), verdict("c")]
    shape = placement_view(Placement(nodes=found, node_count=3, fitting_count=1))
    assert [
        ["resources", [("no resources", ["a"])]],
        ["constraint", [("no constraint", ["b"])]],
    ] == shape["filters"]


def test_a_link_works_once_for_a_while_and_until_all_end():
    clock = FakeClock()
    links = Links(clock)
    key = links.create(Permissions(read_only=True))
    session = links.redeem(key)
    assert Permissions(read_only=True) == links.permissions(session)
    assert None is links.redeem(key)
    old = links.create(Permissions(read_only=False))
    clock.advance(seconds=LINK_SECONDS + 1)
    assert None is links.redeem(old)
    links.revoke_all()
    assert None is links.permissions(session)


class SilentHost:
    """Its manager fails as soon as `goes_on` is set."""

    def __init__(self, error):
        self.asked, self.goes_on = asyncio.Event(), asyncio.Event()
        self._error = error

    async def channel(self):
        self.asked.set()
        await self.goes_on.wait()
        raise self._error


@pytest.mark.parametrize("error", [UnavailableError("gone"), KeyError("a fault of ours")])
async def test_a_page_hears_that_no_manager_answers_once_it_was_asked(error):
    host = SilentHost(error)
    changes = Feed(host).changes()
    first = asyncio.ensure_future(anext(changes))
    await host.asked.wait()
    assert not first.done()
    host.goes_on.set()
    assert {"lost": True} == await asyncio.wait_for(first, 5)
    await changes.aclose()


def test_feed_evicts_removed_services_and_resynchronizes_slow_readers():
    feed = Feed(None)
    for index in range(1100):
        service = builders.service(f"web{index}")
        task = running(service)
        for gone in (False, True):
            feed._take("service", service, gone=gone)
            feed._take("task", task, gone=gone)
            feed._show({service.id})
    assert {} == feed._of
    assert len(feed._serials) < 1000
    assert feed._since(1)["all"]
    assert not feed._since(feed._serial - 2)["all"]
