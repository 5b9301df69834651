"""Fault injection.

Most faults last for a random time and then undo themselves. `Faults.heal` clears the remaining
failures at the end of the fault phase.
"""

import asyncio
from collections.abc import Callable, Coroutine, Mapping
from dataclasses import replace
from random import Random
from typing import Final

from swarmd import api
from swarmd.api import services, tasks
from swarmd.rules.releases import canaries
from swarmd.rules.settings import options
from workers.common.program import SHARED_THREADS
from workers.simulation import job_operator, migrator
from workers.simulation.data_operator import DataOperator
from workers.simulation.deployer import Deployer
from workers.simulation.disk import Disk
from workers.simulation.engine import BAD_RELEASE, Process, Workload
from workers.simulation.fakes.impairment import Impairment, Mode
from workers.simulation.host import Host
from workers.simulation.leader import SimulatedManager
from workers.simulation.maintenance import Operator
from workers.simulation.network import NetworkConditions
from workers.simulation.releases import Releaser
from workers.simulation.user import User

Fault = Callable[["Faults"], Coroutine[None, None, None]]
_SHORT: Final = (0.05, 3.0)
_LONG: Final = (3.0, 40.0)
_VERY_LONG: Final = (10.0, 90.0)
_Availability = api.NodeSpec.Availability


class Faults:
    """The parts of the simulation that a fault can act on."""

    def __init__(
        self,
        *,
        hosts: dict[str, Host],
        manager: SimulatedManager,
        disk: Disk,
        conditions: NetworkConditions,
        workload: Workload,
        user: User,
        data: DataOperator,
        rng: Random,
        trace: Callable[[str], None],
    ) -> None:
        self.hosts = hosts
        self.manager = manager
        self.disk = disk
        self.conditions = conditions
        self.workload = workload
        self.user = user
        self.data = data
        self.rng = rng
        self.trace = trace

    def choose_host(self) -> Host:
        return self.rng.choice(list(self.hosts.values()))

    def processes(self) -> list[Process]:
        return [process for host in self.hosts.values() for process in host.engine.alive]

    async def sleep_randomly(self) -> None:
        """Sleep either briefly or long enough for the manager to detect a failure."""
        await asyncio.sleep(self.rng.uniform(*self.rng.choice((_SHORT, _LONG))))

    async def heal(self) -> None:
        """Clear disk, network and task faults, and start the manager and all hosts."""
        self.disk.crash_in, self.disk.free_commits, self.disk.slow = 0, None, False
        self.conditions.loss_rate = self.conditions.duplicate_rate = 0.0
        self.conditions.max_delay = NetworkConditions().max_delay
        self.workload.fault_probability = 0.0
        self.workload.broken.clear()
        self.workload.healed.set()
        self.manager.start()
        for host in self.hosts.values():
            host.link.cut(up=False, down=False)
            host.start()


async def node_crash(faults: Faults) -> None:
    """Cut a host's power. It later returns with its disk intact."""
    host = faults.choose_host()
    faults.trace(f"fault: {host.name} loses power")
    host.lose_power()
    await faults.sleep_randomly()
    host.start()


async def reboot(faults: Faults) -> None:
    host = faults.choose_host()
    faults.trace(f"fault: {host.name} shuts down")
    await host.shut_down()
    await faults.sleep_randomly()
    host.start()


async def isolated_crash(faults: Faults) -> None:
    """Crash a process at about the time at which its host is cut off."""
    host = faults.choose_host()
    faults.trace(f"fault: a process on {host.name} crashes, and the host is cut off")
    async with asyncio.TaskGroup() as group:
        group.create_task(host.crash_process())
        await asyncio.sleep(faults.rng.choice((0.0, 0.005, 0.02, 0.3)))
        host.link.cut(up=True, down=True)
    host.link.cut(up=False, down=False)


async def agent_restart(faults: Faults) -> None:
    """Kill an agent, which loses its unwritten state, or stop it. Its tasks keep running."""
    host = faults.choose_host()
    if faults.rng.random() < 0.5:  # noqa: PLR2004
        faults.trace(f"fault: the agent of {host.name} is killed")
        host.kill_agent()
        await asyncio.sleep(faults.rng.uniform(*_SHORT))
    else:
        faults.trace(f"fault: the agent of {host.name} is stopped")
        await host.stop_agent()
        await faults.sleep_randomly()
    host.start()


async def partition(faults: Faults) -> None:
    """Disconnect a host. Its pending messages can arrive later."""
    host = faults.choose_host()
    faults.trace(f"fault: {host.name} is cut off")
    host.link.cut(up=True, down=True)
    await faults.sleep_randomly()
    host.link.cut(up=False, down=False)


async def job_partition(faults: Faults) -> None:
    """Cut off the next host that runs a job, sometimes for longer than the job's lease."""
    for _ in range(20):
        for host in faults.hosts.values():
            running = (host.engine.processes[task_id].task for task_id in host.engine.running)
            if host.link.is_connected and any(map(tasks.belongs_to_job, running)):
                faults.trace(f"fault: {host.name} is cut off during a job")
                host.link.cut(up=True, down=True)
                await asyncio.sleep(faults.rng.choice((35, 35, 100)))
                host.link.cut(up=False, down=False)
                return
        await asyncio.sleep(0.5)


async def mass_partition(faults: Faults) -> None:
    """Cut off all hosts but one, and often replace the leader before they return."""
    hosts = faults.rng.sample(list(faults.hosts.values()), len(faults.hosts) - 1)
    faults.trace(f"fault: {', '.join(host.name for host in hosts)} are cut off")
    for host in hosts:
        host.link.cut(up=True, down=True)
    await asyncio.sleep(faults.rng.uniform(*_LONG))
    if faults.rng.random() < 0.5:  # noqa: PLR2004
        await manager_crash(faults)
        await asyncio.sleep(faults.rng.uniform(*_LONG))
    for host in hosts:
        host.link.cut(up=False, down=False)
        await asyncio.sleep(faults.rng.uniform(*_SHORT))


async def one_way(faults: Faults) -> None:
    host, up = faults.choose_host(), faults.rng.random() < 0.5  # noqa: PLR2004
    faults.trace(f"fault: {host.name} cannot {'send' if up else 'receive'}")
    host.link.cut(up=up, down=not up)
    await faults.sleep_randomly()
    host.link.cut(up=False, down=False)


async def bad_network(faults: Faults) -> None:
    faults.trace("fault: the network drops, duplicates and delays messages")
    faults.conditions.loss_rate, faults.conditions.duplicate_rate = 0.1, 0.2
    faults.conditions.max_delay = 2.0
    await faults.sleep_randomly()
    faults.conditions.loss_rate = faults.conditions.duplicate_rate = 0.0
    faults.conditions.max_delay = NetworkConditions().max_delay


async def manager_crash(faults: Faults) -> None:
    """Crash the manager during one of the next commits, or after a delay if it is idle."""
    disk, starts = faults.disk, faults.manager.starts
    disk.crash_is_durable = faults.rng.random() < 0.5  # noqa: PLR2004
    disk.crash_in = faults.rng.randint(1, 8)
    faults.trace(f"fault: the manager will crash in {disk.crash_in} commits")
    await asyncio.sleep(faults.rng.uniform(*_SHORT))
    disk.crash_in = 0
    if faults.manager.starts == starts:
        faults.manager.crash()
        await asyncio.sleep(faults.rng.choice((0.0, 0.5, 5.0, 40.0)))
        faults.manager.start()


async def clock_step(faults: Faults) -> None:
    clocks = [faults.manager.clock, *(host.clock for host in faults.hosts.values())]
    clock, step = faults.rng.choice(clocks), faults.rng.uniform(-20, 20)
    faults.trace(f"fault: a clock is {step:.1f} s off")
    clock.step(step)


async def wrong_clock(faults: Faults) -> None:
    """Temporarily shift the manager's clock by 1 or 13 hours."""
    clock, hours = faults.manager.clock, faults.rng.choice((-13, -1, 1, 13))
    faults.trace(f"fault: the manager's clock is {hours} h off")
    clock.step(hours * 3600)
    await faults.sleep_randomly()
    faults.trace("the manager's clock is corrected")
    clock.step(-hours * 3600)


async def task_failures(faults: Faults) -> None:
    faults.trace("fault: tasks fail, hang and flap")
    faults.workload.fault_probability = faults.rng.choice((0.2, 0.5, 0.9))
    await faults.sleep_randomly()
    faults.workload.fault_probability = 0.0


async def broken_service(faults: Faults) -> None:
    """Make all new tasks of a service fail, usually long enough to open its circuit breaker."""
    service = await faults.user.choose_service()
    if service is None:
        return
    faults.trace(f"fault: every task of {service.spec.annotations.name} fails the same way")
    faults.workload.broken.add(service.id)
    await asyncio.sleep(faults.rng.uniform(*_VERY_LONG))
    faults.workload.broken.discard(service.id)


async def bad_release(faults: Faults) -> None:
    """Deploy a release that fails, and then make changes that replace no task."""
    user, rng = faults.user, faults.rng
    service = await user.choose_service()
    if service is None or services.is_job(service):
        return
    faults.trace(f"fault: {service.spec.annotations.name} gets a release that fails")
    await user.edit(service.id, lambda spec: spec.task.container.env.append(BAD_RELEASE))
    for _ in range(rng.randint(1, 5)):
        await asyncio.sleep(rng.uniform(*_SHORT))
        await user.edit(service.id, user.amend)


async def hung_program(faults: Faults) -> None:
    """Hang a process with a health check, and often interrupt the stop that follows."""
    if (process := _choose_checked(faults)) is None:
        return
    rng, host = faults.rng, faults.hosts[process.task.node_id]
    faults.trace(f"fault: {process} hangs")
    process.is_hung = True
    process.behaviour = replace(process.behaviour, stop_seconds=rng.choice((0, 5, 5, 60)))
    for _ in range(rng.randint(5, 40)):
        if process.stopped_at is None:
            await asyncio.sleep(1)
    process.is_hung = False
    if process.stopped_at is None:
        return
    if rng.random() < 0.6:  # noqa: PLR2004
        option, value = options.OPTIONS["restart_max_delay"], f"{rng.randint(10, 60)}s"
        await faults.user.edit(
            process.task.service_id, lambda spec: options.set_option(spec, option, value)
        )
    elif host.is_up:
        faults.trace(f"fault: the agent of {host.name} is killed")
        host.kill_agent()
        await asyncio.sleep(rng.uniform(*_SHORT))
        host.start()


async def failing_checks(faults: Faults) -> None:
    if process := _choose_checked(faults):
        faults.trace(f"fault: {process} and its replicas fail their health checks")
        faults.workload.unhealthy.add(process.task.service_id)
        await asyncio.sleep(faults.rng.uniform(*_LONG))
        faults.workload.unhealthy.discard(process.task.service_id)


def _choose_checked(faults: Faults) -> Process | None:
    checked = [
        item for item in faults.processes() if item.task.spec.container.HasField("healthcheck")
    ]
    return faults.rng.choice(checked) if checked else None


async def hung_path(faults: Faults) -> None:
    """Hang the working directory of a service, and then crash a process.

    Sometimes the service is a new one, with more replicas on one host than its agent has threads.
    """
    rng, host, hung = faults.rng, faults.choose_host(), faults.workload.hung_paths
    if is_new := rng.random() < 0.3:  # noqa: PLR2004
        spec = api.ServiceSpec(annotations=api.Annotations(name="crowd"))
        spec.replicated.replicas = SHARED_THREADS + 1
        spec.task.placement.constraints.append(f"node.hostname=={host.name}")
        spec.task.container.MergeFrom(api.ContainerSpec(image="host", args=["serve"], dir="/mnt"))
        service = await faults.user.create(spec)
    else:
        service = await faults.user.choose_service()
    if service is None or not (path := service.spec.task.container.dir) or path in hung:
        return
    faults.trace(f"fault: {path} hangs")
    hung[path] = asyncio.Event()
    await asyncio.sleep(rng.uniform(*_SHORT))
    if host.engine.running:
        host.engine.end(rng.choice(host.engine.running), 1)
    await asyncio.sleep(rng.uniform(*_LONG))
    if is_new:
        await faults.user.remove(service)
    faults.trace(f"{path} responds again")
    hung.pop(path).set()


async def bad_supervisord(faults: Faults) -> None:
    """Restart supervisord, which loses its programs, or make its calls slow, fail or hang."""
    host = faults.choose_host()
    if faults.rng.random() < 0.3:  # noqa: PLR2004
        faults.trace(f"fault: the supervisord of {host.name} restarts")
        host.supervisord.restart()
    else:
        await _impair(faults, host.supervisord.impairment, f"the supervisord of {host.name}")


async def bad_kernel(faults: Faults) -> None:
    """Make `ip` and `nft` slow, fail or hang, sometimes after flushing all rules."""
    host = faults.choose_host()
    if faults.rng.random() < 0.3:  # noqa: PLR2004
        faults.trace(f"fault: the rules of {host.name} are flushed")
        host.kernel.flush_rules()
    await _impair(faults, host.kernel.impairment, f"the kernel of {host.name}")


async def _impair(faults: Faults, impairment: Impairment, name: str) -> None:
    impairment.set(faults.rng.choice((Mode.SLOW, Mode.FAILING, Mode.HUNG)))
    faults.trace(f"fault: {name} is {impairment.value}")
    await faults.sleep_randomly()
    faults.trace(f"{name} works again")
    impairment.set(Mode.WORKING)


async def labels(faults: Faults) -> None:
    host = faults.choose_host()
    faults.trace(f"fault: {host.name} is relabelled")
    await faults.user.relabel(host.node_id)


async def drain(faults: Faults) -> None:
    host, rng = faults.choose_host(), faults.rng
    availability = rng.choice((_Availability.DRAIN, _Availability.PAUSE))
    faults.trace(f"fault: {host.name} is set to {_Availability.Name(availability).lower()}")
    await faults.user.set_availability(host.node_id, availability)
    await faults.sleep_randomly()
    await faults.user.set_availability(host.node_id, _Availability.ACTIVE)


async def maintenance(faults: Faults) -> None:
    """Act as an operator, often after a drain that leaves something to rebalance."""
    manager, rng = faults.manager, faults.rng
    if was_drained := rng.random() < 0.5:  # noqa: PLR2004
        await drain(faults)
    for number in range(rng.randint(1, 6)):
        if manager.store is not None:
            report = faults.user.report_violation
            operator = Operator(manager.store, manager.clock, rng, faults.trace, report)
            await operator.act(operator.rebalance if was_drained and not number else None)
        await asyncio.sleep(rng.uniform(*_SHORT))


async def releases(faults: Faults) -> None:
    manager, rng = faults.manager, faults.rng
    for _ in range(rng.randint(1, 6)):
        if manager.store is not None:
            tx = manager.store.view()
            await Releaser(manager.store, manager.clock, rng, faults.trace).act()
            for service in filter(canaries.is_active, tx.services.find()):
                await faults.user.edit(service.id, migrator.add_replica)
        await asyncio.sleep(rng.uniform(*_SHORT))


async def migration(faults: Faults) -> None:
    await migrator.release_twice(faults.user, faults.rng)


async def jobs(faults: Faults) -> None:
    await job_operator.operate(faults.user, faults.hosts.values(), faults.rng)


async def deployments(faults: Faults) -> None:
    deployer = Deployer(faults.manager, faults.user, faults.rng, faults.trace)
    for _ in range(faults.rng.randint(4, 10)):
        await deployer.act()


async def data(faults: Faults) -> None:
    """Operate services with data. A restore undoes commits, so it exempts most invariants."""
    for _ in range(faults.rng.randint(5, 12)):
        await faults.data.act()


async def removal(faults: Faults) -> None:
    """Remove a node and power off its host, keeping at least two nodes."""
    if len(faults.hosts) < 3:  # noqa: PLR2004
        return
    host = faults.choose_host()
    faults.trace(f"fault: {host.name} is removed from the cluster")
    if await faults.user.remove_node(host.node_id) and host.node_id in faults.hosts:
        del faults.hosts[host.node_id]
        host.lose_power()


async def full_disk(faults: Faults) -> None:
    """Fill the manager's disk after a few commits, which can be in the middle of an operation."""
    faults.disk.free_commits = faults.rng.randint(0, 7)
    faults.trace(f"fault: the manager's disk will be full in {faults.disk.free_commits} commits")
    await faults.sleep_randomly()
    faults.disk.free_commits = None


async def slow_disk(faults: Faults) -> None:
    faults.trace("fault: the manager's disk is slow")
    faults.disk.slow = True
    await faults.sleep_randomly()
    faults.disk.slow = False


KINDS: Final[Mapping[str, Fault]] = {
    "node-crash": node_crash,
    "reboot": reboot,
    "isolated-crash": isolated_crash,
    "agent-restart": agent_restart,
    "partition": partition,
    "job-partition": job_partition,
    "mass-partition": mass_partition,
    "one-way": one_way,
    "network": bad_network,
    "manager-crash": manager_crash,
    "clock": clock_step,
    "wrong-clock": wrong_clock,
    "tasks": task_failures,
    "alike": broken_service,
    "hung-program": hung_program,
    "failing-checks": failing_checks,
    "hung-path": hung_path,
    "supervisord": bad_supervisord,
    "kernel": bad_kernel,
    "labels": labels,
    "drain": drain,
    "maintenance": maintenance,
    "releases": releases,
    "bad-release": bad_release,
    "removal": removal,
    "full-disk": full_disk,
    "slow-disk": slow_disk,
    "deployments": deployments,
    "data": data,
    "migration": migration,
    "jobs": jobs,
}
