"""A stored object that a component cannot process is skipped and reported."""

import asyncio
from collections.abc import AsyncIterator
from functools import partial
from random import Random

import pytest

from swarmd.api import networks, tasks
from swarmd.api.protos.alerts_pb2 import AlertDelivery
from swarmd.api.protos.condition_pb2 import GetConditionRequest
from swarmd.api.protos.governor_pb2 import Breaker
from swarmd.api.protos.node_loss_pb2 import Lease
from swarmd.api.task_labels import TaskLabel
from swarmd.rules import labels
from swarmd.rules.jobs import runs
from swarmd.store import by, faults
from swarmd.store.tables import ALL_KINDS
from tests.support.faults.corruption import corrupt
from tests.support.objects import builders
from tests.unit.manager.control_plane import ControlPlane, job, next_release, service
from tests.unit.manager.dispatcher.agents import wait_running
from workers.manager.common import cluster_settings
from workers.manager.dispatcher.server import Dispatcher
from workers.manager.features.discovery.server import DiscoveryApi
from workers.manager.membership.leadership import Leadership
from workers.manager.reports.alerts import targets
from workers.manager.reports.alerts.server import AlertsApi
from workers.manager.reports.condition.server import ConditionApi
from workers.manager.reports.monitoring.metrics import ServiceCounters, StoreCollector
from workers.manager.wiring.components import leader_components

pytestmark = pytest.mark.usefixtures("provokes_faults")
BAD_RESTART = dict.fromkeys((TaskLabel.RESTART_ATTEMPT.key, TaskLabel.RESTART_FAILURES.key), "x")
NUMERIC_LABELS = [
    TaskLabel.RESTART_ATTEMPT.key,
    TaskLabel.RESTART_DELAY.key,
    TaskLabel.RESTART_FAILURES.key,
    TaskLabel.RESTART_HELD.key,
    TaskLabel.RELOAD.key,
    TaskLabel.MOVE.key,
    TaskLabel.UPDATE.key,
]


class Cluster(ControlPlane):
    """All components of a leader. The node "good" runs the services that must keep working."""

    async def start_leader(self):
        await self.stop()
        self.agents.clear()
        args = self.store, self.clock, Random(next(self._seeds))
        self.dispatcher = Dispatcher(*args)
        extra = self.dispatcher, AlertsApi(*args), DiscoveryApi(*args[:2])
        leadership = Leadership(self.store, partial(leader_components, *args, *extra))
        self._leader = asyncio.create_task(leadership.run())
        await wait_running(self.dispatcher)
        await self.connect("good", "other")

    async def deploy_healthy(self, name, **options):
        placement = {"constraints": ["node.id==good"]}
        return await self.deploy(service(name, placement=placement, **options))

    async def warnings(self):
        condition = ConditionApi(self.store, self.clock, dict, dict)
        response = await condition.GetCondition(GetConditionRequest(), None)
        return [warning.sentence for warning in response.warnings]


@pytest.fixture
async def cluster(monkeypatch) -> AsyncIterator[Cluster]:
    async with Cluster() as cluster:
        cluster.alerts = []

        async def post(_, message):
            if message.environment["SWARMD_ALERT_EVENT"] == "unsendable":
                raise ValueError("embedded null byte")
            cluster.alerts.append(message.environment["SWARMD_ALERT_EVENT"])

        monkeypatch.setitem(targets.SENDERS, "webhook", post)
        settings = {"alert_webhook": "http://127.0.0.1/"}
        await cluster.store.update(partial(cluster_settings.write, values=settings))
        await cluster.start_leader()
        yield cluster


def tracebacks(caplog, component):
    records = (record for record in caplog.records if record.name == faults.log.name)
    return [r.exc_info[0] for r in records if r.swarmd_fields["component"] == component]


async def test_bad_task_is_reported_once_until_it_is_removed(cluster, caplog):
    bad, web = await cluster.deploy_healthy("bad"), await cluster.deploy_healthy("web")
    (task,), (old,) = cluster.running(bad), cluster.running(web)
    await cluster.change(
        task, lambda t: t.annotations.labels.update({TaskLabel.RESTART_HELD.key: "x"})
    )
    await cluster.crash(bad)
    await cluster.crash(web)
    assert [old.id] != [task.id for task in cluster.running(web)] != []

    await cluster.wait(60)
    assert [ValueError] == tracebacks(caplog, "Replicated")
    (warning,) = await cluster.warnings()
    assert f"cannot process task {task.id} and skips it (ValueError: could not convert" in warning

    await cluster.delete(bad)
    await cluster.wait(5)
    assert ([], []) == (await cluster.warnings(), cluster.tasks(bad))


async def test_bad_waiting_task_delays_no_other_restart_or_alert(cluster):
    restart = {"condition": "ANY", "delay": {"seconds": 20}}
    bad, web = [await cluster.deploy_healthy(name, restart=restart) for name in ("bad", "web")]
    for crashed in (bad, web):
        await cluster.crash(crashed)
    for task in cluster.tasks(bad):
        await cluster.change(task, lambda t: t.annotations.labels.update(BAD_RESTART))
    await cluster.start_leader()
    await cluster.disconnect("other")
    await cluster.wait(10)
    assert ["good"] == cluster.nodes_of(web)
    assert ["service.exited", "node.down"] == cluster.alerts, "the old leader had not reported it"


async def test_skipped_work_is_tried_again(cluster, monkeypatch):
    web = await cluster.deploy_healthy("web")
    with monkeypatch.context() as patch:
        patch.setattr(tasks, "uptime_seconds", None)
        await cluster.crash(web)
    assert [] == cluster.running(web)
    await cluster.wait(10)
    assert 1 == len(cluster.running(web))
    await cluster.wait(int(faults.SHOWN_SECONDS))
    assert [] == await cluster.warnings()


async def test_alert_that_cannot_be_sent_does_not_block_a_new_leaders_queue(cluster, caplog):
    await cluster.stop()
    for event in ("unsendable", "node.down"):
        delivery = AlertDelivery(id=event, target="webhook", alert={"event": event})
        await cluster.store.update(lambda tx, new=delivery: tx.deliveries.create(new))
    await cluster.start_leader()
    assert (["node.down"], []) == (cluster.alerts, cluster.store.view().deliveries.find())
    assert [ValueError] == tracebacks(caplog, "AlertSender")


async def deploy_victims(cluster):
    """Create objects of most kinds, whose tasks run on the node "other"."""
    network = builders.network("net")
    await cluster.create(network, builders.secret(), builders.config(), builders.volume())
    scheduled, everywhere = job("scheduled"), service("everywhere")
    scheduled.spec.annotations.labels[labels.CRON] = "* * * * *"
    runs.publish(scheduled)
    getattr(everywhere.spec, "global").SetInParent()
    attached = service("attached", networks=[{"target": network.id}])
    attached.spec.endpoint.ports.add(target_port=80, publish_mode="HOST")
    pinned = service("pinned", labels={"swarmd.pin": "true", labels.DEPENDS_ON: "attached"})
    delayed = service("delayed", replicas=2, restart={"condition": "ANY", "delay": {"seconds": 20}})
    victims = [job(), scheduled, everywhere, attached, pinned, delayed]
    for victim in victims:
        victim.spec.task.placement.constraints.append("node.id==other")
        await cluster.deploy(victim)
    assert [1, 1, 1] == [len(cluster.running(victim)) for victim in victims[2:5]]
    await cluster.crash(delayed)
    await cluster.crash(pinned)
    await cluster.store.update(lambda tx: tx.breakers.create(Breaker(id=pinned.id)))
    await cluster.store.update(lambda tx: tx.leases.create(Lease(id=pinned.id, node_id="other")))
    return victims


async def damage(cluster, rng, spared):
    view, label = cluster.store.view(), rng.choice(NUMERIC_LABELS)
    for kind in ALL_KINDS:
        for stored in getattr(view, kind.table).find():
            is_spared = spared & {stored.id, getattr(stored, "service_id", "")}
            if is_spared or kind.name in ("cluster", "setting") or rng.random() < 0.5:
                continue

            def change(tx, table=kind.table, object_id=stored.id):
                copy = getattr(tx, table).copy(object_id)
                for _ in range(rng.randint(1, 6)):
                    corrupt(copy, rng)
                if table == "tasks":
                    copy.annotations.labels[label] = rng.choice(["x", "nan", "inf", "-1"])
                getattr(tx, table).update(copy)

            await cluster.store.batch([change])
    await cluster.settle()


async def overlay_node(cluster, name):
    def add_driver(node):
        node.description.engine.plugins.add(type="Network", name=networks.NODES)

    await cluster.change(cluster.node(name), add_driver)


@pytest.mark.parametrize("seed", [*range(10), 25, 203])
async def test_damaged_objects_do_not_affect_other_services(cluster, seed):
    rng = Random(seed)
    await overlay_node(cluster, "other")
    web = await cluster.deploy_healthy("web")
    victims = await deploy_victims(cluster)
    await damage(cluster, rng, {"good", web.id})
    for victim in rng.sample(victims, 3):
        if cluster.running(victim):
            await cluster.crash(victim)
    await cluster.wait(10)
    if rng.random() < 0.5:
        await cluster.start_leader()

    (old,) = cluster.running(web)
    await cluster.crash(web)
    assert [old.id] != [task.id for task in cluster.running(web)] != []
    new = await cluster.deploy_healthy("new", replicas=2)
    assert ["good", "good"] == cluster.nodes_of(new)
    await cluster.update(web, next_release)
    await cluster.delete(new)
    await cluster.wait(10)
    assert ["/srv/v2"] == [task.spec.container.dir for task in cluster.running(web)]
    assert [] == cluster.tasks(new)
    assert cluster.store.view().journal.find(by.owner(new.id))
    await cluster.warnings()
    await StoreCollector(cluster.store, None, ServiceCounters(cluster.store))._collect()
