"""A simulated cluster that follows a script. The simulation checks its invariants throughout."""

import asyncio
from random import Random

from swarmd import api
from swarmd.api import tasks
from swarmd.api.protos import revisions_pb2 as messages
from swarmd.rules.settings import options
from tests.unit.pairs import samples
from workers.manager.control.releases import ReleasesApi
from workers.simulation import convergence
from workers.simulation.engine import Behaviour
from workers.simulation.scenario import Plan, Scenario

_NEEDS_SECRET = ("artifact_secret", "artifact_setup_secrets", "domain_certificate")
_POLL_SECONDS = 0.5
_TIMEOUT_SECONDS = 200


def release_of(task):
    return task.spec.container.env[0].removeprefix("RELEASE=")


def to_release(name):
    """Return a change to another release. The release "bad" fails soon after each start."""

    def change(spec):
        spec.task.container.env[0] = f"RELEASE={name}"

    return change


class Cluster(Scenario):
    """Three nodes and the service `web`, which starts without the option under test."""

    def __init__(self, option, script):
        super().__init__(0, Plan(nodes=3, faults=()))
        self.option = option
        self.started = []
        """The tasks of `web` whose processes were started, in order."""
        self._script = script

    async def _run_script(self, faults, checker):
        self.faults, self.model = faults, checker.cluster
        faults.workload.choose_behaviour = _behaviour
        faults.manager.start()
        for host in faults.hosts.values():
            host.start()
            host.engine.on_start = self._recording(host.engine.on_start)
        await self.until(lambda: faults.manager.control is not None)
        await self._create_prerequisites()
        await self.create(samples.spec_without(self.option))
        await self.settle()
        await self._script(self)

    def _recording(self, on_start):
        def record(task):
            on_start(task)
            is_hook = tasks.is_failure_hook(self.model.tasks.get(task.id, task))
            if task.service_annotations.name == "web" and not is_hook:
                self.started.append(task)

        return record

    async def _create_prerequisites(self):
        if self.option.name in ("depends_on", "data_from"):
            db = {"annotations": {"name": "db"}, "replicated": {"replicas": 1}}
            await self.create(api.ServiceSpec(**db, task=HOST_TASK))
        elif self.option.name in (*_NEEDS_SECRET, *samples.VARIABLES):
            data = b"TOKEN=1" if self.option.name in samples.VARIABLES else samples.SECRET.encode()
            spec = api.SecretSpec(annotations={"name": samples.SECRET}, data=data)
            secret = api.Secret(id=samples.SECRET, spec=spec)
            await self.faults.manager.store.update(lambda tx: tx.secrets.create(secret))

    # --- state

    @property
    def control(self):
        return self.faults.manager.control

    @property
    def web(self):
        return self.model.find_service("web")[0]

    def running(self):
        """Return the tasks of `web` that have a process, as the hosts see them."""
        engines = [host.engine for host in self.faults.hosts.values()]
        current = [engine.processes[key].task for engine in engines for key in engine.running]
        own = (task for task in current if task.service_annotations.name == "web")
        return sorted(own, key=lambda task: task.slot)

    def running_ids(self):
        return {task.id for task in self.running()}

    def releases(self):
        return [release_of(task) for task in self.running()]

    def has_option(self, owner):
        """Return whether a task or a spec has the sample value."""
        expected = samples.spec_without(self.option)
        samples.set_option(expected, self.option)
        read = options.of_task if isinstance(owner, api.Task) else options.of_service
        name = self.option.name
        if name == "depends_on":  # scripts add to it
            return "db" in read(owner).depends_on
        return getattr(read(owner), name) == getattr(options.of_service(expected), name)

    # --- waiting

    async def until(self, condition):
        for _ in range(int(_TIMEOUT_SECONDS / _POLL_SECONDS)):
            await asyncio.sleep(_POLL_SECONDS)
            if condition():
                return
        raise AssertionError(f"timed out: {self._differences()}")

    async def settle(self):
        """Wait until the cluster matches its specs."""
        await self.until(lambda: not self._differences())

    def _differences(self):
        hosts = (host for host in self.faults.hosts.values() if host.is_up)
        running = {host.node_id: host.engine.running for host in hosts}
        return list(convergence.find_differences(self.model, running))

    # --- actions

    async def create(self, spec):
        await self.control.CreateService(api.CreateServiceRequest(spec=spec), None)

    def set_option(self, spec):
        samples.set_option(spec, self.option)

    async def update(self, *changes, name="web"):
        """Update a service. A change modifies the spec or returns a new one."""
        await self.control.UpdateService(
            self._request(api.UpdateServiceRequest, changes, name), None
        )

    async def roll_back(self, name="web"):
        request = self._request(api.UpdateServiceRequest, (), name)
        request.rollback = api.UpdateServiceRequest.Rollback.PREVIOUS
        await self.control.UpdateService(request, None)

    async def start_canary(self, *changes):
        request = self._request(messages.StartCanaryRequest, changes, "web")
        request.replicas = 1
        await self._releases_api().StartCanary(request, None)

    async def promote(self):
        request = messages.PromoteCanaryRequest(service_id=self.web.id)
        await self._releases_api().PromoteCanary(request, None)

    def crash(self, task):
        self.faults.hosts[task.node_id].engine.end(task.id, 1)

    def wanted(self):
        return list(filter(tasks.is_wanted_job, self.model.find_service("web")[1]))

    def _releases_api(self):
        return ReleasesApi(self.faults.manager.store, self.faults.manager.clock, Random(0))

    def _request(self, request_type, changes, name):
        services = self.faults.manager.store.view().services.find()
        (service,) = (service for service in services if service.spec.annotations.name == name)
        request = request_type(
            service_id=service.id, service_version=service.meta.version, spec=service.spec
        )
        for change in changes:
            if (result := change(request.spec)) is not None:
                request.spec.CopyFrom(result)
        return request


HOST_TASK = {"container": {"image": "host", "command": ["serve"], "env": ["RELEASE=1"]}}


def _behaviour(task):
    return Behaviour(runs_for=2.0 if tasks.belongs_to_job(task) else None)
