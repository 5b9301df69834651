"""What goes wrong, by name: each fault begins, lasts for a while, and is undone.

What is left of it at the end of the faulty time, `heal` undoes.
"""

import asyncio
from collections.abc import Callable, Coroutine, Mapping
from random import Random
from typing import Final

from swarmd import api
from workers.simulation.disk import Disk
from workers.simulation.engine import Workload
from workers.simulation.host import Host
from workers.simulation.leader import SimulatedManager
from workers.simulation.network import NetworkConditions
from workers.simulation.user import User

Fault = Callable[["Faults"], Coroutine[None, None, None]]
_SHORT: Final = (0.05, 3.0)
_LONG: Final = (3.0, 40.0)
_VERY_LONG: Final = (10.0, 90.0)
_Availability = api.NodeSpec.Availability


class Faults:
    """The hands of fate, with everything that they can reach."""

    def __init__(
        self,
        *,
        hosts: dict[str, Host],
        manager: SimulatedManager,
        disk: Disk,
        weather: NetworkConditions,
        mood: Workload,
        user: User,
        random: Random,
        trace: Callable[[str], None],
    ) -> None:
        self.hosts = hosts
        self.manager = manager
        self.disk = disk
        self.conditions = weather
        self.workload = mood
        self.user = user
        self.rng = random
        self.trace = trace

    def choose_host(self) -> Host:
        return self.rng.choice(list(self.hosts.values()))

    async def sleep_randomly(self) -> None:
        """A moment, or long enough for the manager to notice."""
        await asyncio.sleep(self.rng.uniform(*self.rng.choice((_SHORT, _LONG))))

    async def heal(self) -> None:
        """Everything works from here on, and nodes take tasks, most of them."""
        self.disk.crash_in, self.disk.full, self.disk.slow = 0, False, False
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
    host = faults.choose_host()
    faults.trace(f"fault: the agent of {host.name} is killed")
    host.kill_agent()
    await asyncio.sleep(faults.rng.uniform(*_SHORT))
    host.start()


async def partition(faults: Faults) -> None:
    host = faults.choose_host()
    faults.trace(f"fault: {host.name} is cut off")
    host.link.cut(up=True, down=True)
    await faults.sleep_randomly()
    host.link.cut(up=False, down=False)


async def one_way(faults: Faults) -> None:
    host, up = faults.choose_host(), faults.rng.random() < 0.5  # noqa: PLR2004
    faults.trace(f"fault: {host.name} is {'not heard' if up else 'deaf'}")
    host.link.cut(up=up, down=not up)
    await faults.sleep_randomly()
    host.link.cut(up=False, down=False)


async def bad_network(faults: Faults) -> None:
    faults.trace("fault: the network loses, repeats and delays")
    faults.conditions.loss_rate, faults.conditions.duplicate_rate = 0.1, 0.2
    faults.conditions.max_delay = 2.0
    await faults.sleep_randomly()
    faults.conditions.loss_rate = faults.conditions.duplicate_rate = 0.0
    faults.conditions.max_delay = NetworkConditions().max_delay


async def manager_crash(faults: Faults) -> None:
    """At one of the next commits; where none comes, between two."""
    disk, life = faults.disk, faults.manager.starts
    disk.crash_is_durable = faults.rng.random() < 0.5  # noqa: PLR2004
    disk.crash_in = faults.rng.randint(1, 8)
    faults.trace(f"fault: the manager is to die in {disk.crash_in} commits")
    await asyncio.sleep(faults.rng.uniform(*_SHORT))
    disk.crash_in = 0
    if faults.manager.starts == life:
        faults.manager.crash()
        await asyncio.sleep(faults.rng.choice((0.0, 0.5, 5.0, 40.0)))
        faults.manager.start()


async def clock_step(faults: Faults) -> None:
    clocks = [faults.manager.clock, *(host.clock for host in faults.hosts.values())]
    clock, step = faults.rng.choice(clocks), faults.rng.uniform(-20, 20)
    faults.trace(f"fault: a clock is {step:.1f} s off")
    clock.offset += step


async def wrong_clock(faults: Faults) -> None:
    """The manager's, by an hour or by half a day, until somebody sets it right."""
    clock, hours = faults.manager.clock, faults.rng.choice((-13, -1, 1, 13))
    faults.trace(f"fault: the manager's clock is {hours} h off")
    clock.offset += hours * 3600
    await faults.sleep_randomly()
    faults.trace("the manager's clock is set right")
    clock.offset -= hours * 3600


async def task_failures(faults: Faults) -> None:
    faults.trace("fault: tasks fail, hang and flap")
    faults.workload.fault_probability = faults.rng.choice((0.2, 0.5, 0.9))
    await faults.sleep_randomly()
    faults.workload.fault_probability = 0.0


async def broken_service(faults: Faults) -> None:
    """Long enough for the breaker to hold it, most often."""
    service = await faults.user.choose_service()
    if service is None:
        return
    faults.trace(f"fault: every task of {service.spec.annotations.name} ends alike")
    faults.workload.broken.add(service.id)
    await asyncio.sleep(faults.rng.uniform(*_VERY_LONG))
    faults.workload.broken.discard(service.id)


async def labels(faults: Faults) -> None:
    host = faults.choose_host()
    faults.trace(f"fault: {host.name} gets other labels")
    await faults.user.relabel(host.node_id)


async def drain(faults: Faults) -> None:
    host, random = faults.choose_host(), faults.rng
    how = random.choice((_Availability.DRAIN, _Availability.PAUSE))
    faults.trace(f"fault: {host.name} is to {_Availability.Name(how).lower()}")
    await faults.user.set_availability(host.node_id, how)
    await faults.sleep_randomly()
    await faults.user.set_availability(host.node_id, _Availability.ACTIVE)


async def removal(faults: Faults) -> None:
    """One stays at least; a host that was removed is switched off."""
    if len(faults.hosts) < 3:  # noqa: PLR2004
        return
    host = faults.choose_host()
    faults.trace(f"fault: {host.name} is removed from the cluster")
    if await faults.user.remove_node(host.node_id) and host.node_id in faults.hosts:
        del faults.hosts[host.node_id]
        host.lose_power()


async def full_disk(faults: Faults) -> None:
    faults.trace("fault: the manager's disk is full")
    faults.disk.full = True
    await asyncio.sleep(faults.rng.uniform(*_SHORT))
    faults.disk.full = False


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
    "one-way": one_way,
    "network": bad_network,
    "manager-crash": manager_crash,
    "clock": clock_step,
    "wrong-clock": wrong_clock,
    "tasks": task_failures,
    "alike": broken_service,
    "labels": labels,
    "drain": drain,
    "removal": removal,
    "full-disk": full_disk,
    "slow-disk": slow_disk,
}
