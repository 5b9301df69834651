"""Each option in the option table, combined with each feature that replaces or keeps tasks.

A script sets the option while the feature is in use, and most scripts then use the feature again
with the option in place. Options of scheduled jobs have their own scripts.
"""

import asyncio

import pytest

from swarmd import api
from swarmd.api import services
from swarmd.errors import FailedPreconditionError, InvalidArgumentError
from swarmd.rules import labels
from swarmd.rules.jobs import runs
from swarmd.rules.lifecycle import dependencies
from swarmd.rules.lifecycle.stopping import started, stopped
from swarmd.rules.releases import canaries
from swarmd.rules.settings import options, service_warnings
from swarmd.rules.settings.options import OPTIONS
from tests.unit.pairs import samples
from tests.unit.pairs.cluster import HOST_TASK, Cluster, release_of, to_release
from tests.unit.pairs.samples import REPLICAS

Availability = api.NodeSpec.Availability
FEATURES = (
    "dependencies",
    "paused_update",
    "canary",
    "rollback",
    "stop_and_start",
    "scale",
    "drain",
    "node_loss",
    "leader_change",
)
# No script has a job without a schedule. The tests of migrations cover that option.
# The scripts also assume that the published ports stay the same.
EXCLUDED = ("skip_on_rollback", "domain_port")
PAIRS = [(name, feature) for name in OPTIONS if name not in EXCLUDED for feature in FEATURES]
SAMPLE = PAIRS[::5]  # for CI: each option with one or two features, in rotation
RUN_SECONDS = 22  # every schedule is due within this time


@pytest.mark.parametrize("name", OPTIONS)
def test_option_has_a_usable_sample(name):
    """If this fails for a new option, add its value or its prerequisites to `samples`."""
    option = OPTIONS[name]
    spec = samples.spec_without(option)
    before = getattr(options.of_service(spec), name)
    samples.set_option(spec, option)
    assert getattr(options.of_service(spec), name) != before
    assert [] == service_warnings.of_spec(spec)


@pytest.mark.parametrize(("name", "feature"), SAMPLE)
def test_option_with_feature(name, feature):
    run_pair(name, feature)


@pytest.mark.parametrize(("name", "feature"), [pair for pair in PAIRS if pair not in SAMPLE])
def test_remaining_pair(name, feature):
    run_pair(name, feature)


def run_pair(name, feature):
    option = OPTIONS[name]
    scripts = JobScripts if samples.needs_job(option) else ServiceScripts
    cluster = Cluster(option, lambda cluster: getattr(scripts(cluster), feature)())
    assert cluster.run().violation is None


def scale_to(count):
    def change(spec):
        if spec.HasField("replicated"):
            spec.replicated.replicas = count
        else:
            spec.replicated_job.total_completions = spec.replicated_job.max_concurrent = count

    return change


def depend_on_migration(spec):
    required = dependencies.read(spec) | {"migrate": dependencies.Condition.COMPLETED}
    spec.annotations.labels[labels.DEPENDS_ON] = dependencies.to_label(required)


class Scripts:
    def __init__(self, cluster):
        self.cluster = cluster
        self.option = cluster.option

    async def fail_migration(self):
        """Make `web` depend on a job whose first release succeeded and whose second one fails."""
        spec = api.ServiceSpec(annotations={"name": "migrate"}, task=HOST_TASK)
        spec.replicated_job.total_completions = spec.replicated_job.max_concurrent = 1
        spec.task.restart.condition = api.RestartPolicy.NONE
        await self.cluster.create(spec)
        await self.cluster.update(depend_on_migration)
        await self.cluster.settle()
        await self.cluster.update(to_release("bad"), name="migrate")

    async def change_leader(self):
        manager = self.cluster.faults.manager
        manager.crash()
        await asyncio.sleep(1)
        manager.start()
        await self.cluster.until(lambda: manager.control is not None)

    async def set_availability(self, node_id, availability):
        await self.cluster.faults.user.set_availability(node_id, availability)


class ServiceScripts(Scripts):
    """Scripts for a service with three replicas."""

    def __init__(self, cluster):
        super().__init__(cluster)
        self.first_ids = cluster.running_ids()
        self.replaces = self.option.replaces_tasks

    async def expect(self, release, count=REPLICAS, *, has_option=True):
        """Wait for the cluster to settle with `count` processes of the release."""
        cluster = self.cluster
        await cluster.settle()
        assert [release] * count == cluster.releases()
        assert has_option == cluster.has_option(cluster.web.spec)
        if self.replaces:
            assert [has_option] * count == list(map(cluster.has_option, cluster.running()))

    async def dependencies(self):
        cluster = self.cluster
        await self.fail_migration()
        await cluster.update(cluster.set_option, depend_on_migration)
        await asyncio.sleep(3)
        assert self.first_ids == cluster.running_ids()
        cluster.crash(cluster.running()[0])
        await cluster.update(to_release("2"))
        await self.cluster.until(lambda: cluster.releases() == ["1"] * REPLICAS)
        assert not (self.replaces and any(map(cluster.has_option, cluster.started)))
        await cluster.update(to_release("2"), name="migrate")
        await cluster.until(lambda: services.update_completed(cluster.web))
        await self.expect("2")

    async def paused_update(self):
        cluster = self.cluster
        await self.pause(to_release("bad"))
        survivors = {task.id for task in cluster.running() if release_of(task) == "1"}
        if self.replaces:  # a corrected release with the option, and then another bad one
            await cluster.update(to_release("1"), cluster.set_option)
            await self.expect("1")
            await self.pause(to_release("bad"))
            survivors = {task.id for task in cluster.running() if release_of(task) == "1"}
        else:
            await cluster.update(cluster.set_option)
        await cluster.update(scale_to(REPLICAS + 1))
        await asyncio.sleep(5)
        assert services.update_paused(cluster.web)
        assert (REPLICAS - 1, REPLICAS) == (len(survivors), cluster.releases().count("1"))
        await cluster.roll_back()
        await self.expect("1", REPLICAS + 1, has_option=self.replaces)
        assert survivors < cluster.running_ids()

    async def pause(self, *changes):
        await self.cluster.update(*changes)
        await self.cluster.until(lambda: services.update_paused(self.cluster.web))

    async def canary(self):
        cluster = self.cluster
        await cluster.start_canary(cluster.set_option, to_release("2"))
        await cluster.until(lambda: canaries.is_ready(cluster.web))
        assert self.first_ids > {task.id for task in cluster.running()[1:]}
        for task in cluster.running()[:2]:
            cluster.crash(task)
        await asyncio.sleep(0.5)
        with pytest.raises(FailedPreconditionError):
            await cluster.promote()
        await asyncio.sleep(10)
        assert ["2", "1", "1"] == cluster.releases()
        assert not (self.replaces and any(map(cluster.has_option, cluster.running()[1:])))
        await cluster.promote()
        await self.expect("2")

    async def rollback(self):
        cluster = self.cluster
        await cluster.update(cluster.set_option)
        await self.expect("1")
        assert len(self.first_ids & cluster.running_ids()) == (0 if self.replaces else REPLICAS)
        await cluster.roll_back()
        await self.expect("1", has_option=False)
        assert self.replaces or self.first_ids == cluster.running_ids()

    async def stop_and_start(self):
        cluster = self.cluster
        await cluster.update(stopped)
        await cluster.update(cluster.set_option)
        await self.expect("1", 0)
        for change, count in ((started, REPLICAS), (stopped, 0), (started, REPLICAS)):
            await cluster.update(change)
            await self.expect("1", count)
        assert not cluster.has_option(cluster.web.previous_spec)

    async def scale(self):
        cluster = self.cluster
        await cluster.update(cluster.set_option)
        await cluster.update(scale_to(REPLICAS + 1))
        await self.expect("1", REPLICAS + 1)
        assert not (self.replaces and cluster.has_option(cluster.web.previous_spec))
        before = cluster.running_ids()
        await cluster.update(scale_to(2))
        await self.expect("1", 2)
        assert cluster.running_ids() < before

    async def drain(self):
        cluster = self.cluster
        await cluster.update(cluster.set_option)
        if cluster.option.name == "data_name":
            await self.expect("1")  # The update first gathers the replicas on one node.
        for _ in range(2):
            node_id = cluster.running()[-1].node_id
            await self.set_availability(node_id, Availability.DRAIN)
            await cluster.settle()
            assert node_id not in {task.node_id for task in cluster.running()}
            assert self.is_pinned or len(cluster.running()) == REPLICAS
            await self.set_availability(node_id, Availability.ACTIVE)
            await self.expect("1")
            assert not self.is_pinned or node_id == cluster.running()[-1].node_id

    async def node_loss(self):
        cluster = self.cluster
        await cluster.update(cluster.set_option)
        await self.expect("1")
        lost = cluster.running()[-1]
        host = cluster.faults.hosts[lost.node_id]
        host.lose_power()
        if self.is_pinned or self.option.name == "node_loss_delay":
            await asyncio.sleep(60)
            assert lost.slot not in {task.slot for task in cluster.running()}
        else:
            await cluster.until(lambda: len(cluster.running()) == REPLICAS)
        host.start()
        await asyncio.sleep(1)
        await self.expect("1")
        assert not self.is_pinned or lost.node_id == cluster.running()[-1].node_id

    async def leader_change(self):
        cluster = self.cluster
        await cluster.update(cluster.set_option)
        await self.change_leader()
        await self.expect("1")
        assert len(cluster.started) == REPLICAS * (2 if self.replaces else 1)
        before = cluster.running_ids()
        await self.change_leader()
        await self.expect("1")
        assert before == cluster.running_ids()

    @property
    def is_pinned(self):
        return options.of_service(self.cluster.web.spec).pin


class JobScripts(Scripts):
    """Scripts for a scheduled job."""

    async def expect(self, release):
        """Check that the next runs have the release, or that none starts if it is None."""
        cluster, count = self.cluster, len(self.cluster.started)
        await asyncio.sleep(RUN_SECONDS)
        is_paused = options.of_service(cluster.web.spec).schedule_paused
        expected = set() if release is None or is_paused else {release}
        assert expected == set(map(release_of, cluster.started[count:]))

    async def next_run(self):
        await self.cluster.until(self.cluster.running)
        return self.cluster.running()[0]

    async def dependencies(self):
        cluster = self.cluster
        await self.fail_migration()
        await cluster.update(to_release("2"))
        assert "1" == release_of(await self.next_run())
        await cluster.update(cluster.set_option, to_release("3"))
        await self.expect("1")
        await cluster.update(to_release("3"), name="migrate")
        await cluster.settle()
        await self.expect("3")

    async def paused_update(self):
        """The counterpart of a paused update is a failed run."""
        cluster = self.cluster
        await cluster.update(to_release("bad"))
        await cluster.until(lambda: runs.has_failed(cluster.web))
        await cluster.update(cluster.set_option)
        await self.expect("bad")
        await cluster.update(to_release("2"))
        await self.expect("2")

    async def canary(self):
        with pytest.raises(InvalidArgumentError, match="a job cannot have a canary"):
            await self.cluster.start_canary(self.cluster.set_option, to_release("2"))
        await self.expect("1")

    async def rollback(self):
        cluster = self.cluster
        await cluster.update(cluster.set_option, to_release("2"))
        await self.expect("2")
        await cluster.roll_back()
        await self.expect("1")
        assert not cluster.has_option(cluster.web.spec)

    async def stop_and_start(self):
        cluster = self.cluster
        await self.next_run()
        await cluster.update(cluster.set_option)
        await cluster.update(stopped)
        await self.expect(None)
        await cluster.update(started)
        await self.expect("1")
        assert cluster.has_option(cluster.web.spec)

    async def scale(self):
        cluster = self.cluster
        await cluster.update(cluster.set_option, scale_to(2))
        await self.expect("1")
        assert {task.slot for task in cluster.started} in ({0, 1}, set())

    async def drain(self):
        task = await self.next_run()
        await self.cluster.update(self.cluster.set_option)
        await self.set_availability(task.node_id, Availability.DRAIN)
        await self.expect("1")
        assert task.node_id not in {other.node_id for other in self.cluster.started[1:]}

    async def node_loss(self):
        cluster = self.cluster
        task = await self.next_run()
        await cluster.update(cluster.set_option)
        cluster.faults.hosts[task.node_id].lose_power()
        await cluster.until(lambda: task.id not in {other.id for other in cluster.wanted()})
        await self.expect("1")
        assert task.job_iteration not in [other.job_iteration for other in cluster.started[1:]]

    async def leader_change(self):
        cluster = self.cluster
        await self.next_run()
        await cluster.update(cluster.set_option)
        await self.change_leader()
        await self.expect("1")
        numbers = [task.job_iteration.index for task in cluster.started]
        assert list(range(1, len(numbers) + 1)) == numbers
