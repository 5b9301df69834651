"""Many simulated nodes in this process."""

import asyncio
import contextlib
import itertools
import resource
from collections import Counter
from collections.abc import Sequence
from random import Random
from typing import Self

from bench.fleet.agent import Agent
from bench.fleet.behaviour import RUNNING, Behaviour
from bench.fleet.enrolment import enrol, fetch_root_ca


class Fleet:
    """A group of simulated nodes that join the manager at `address`.

    With `other_managers`, sessions are distributed round-robin across all managers. When the `async
    with` block exits, the nodes disconnect but are not removed from the cluster.
    """

    def __init__(
        self,
        address: str,
        token: str,
        rng: Random | None = None,
        other_managers: Sequence[str] = (),
    ) -> None:
        self.agents: list[Agent] = []
        self._address = address
        self._addresses = itertools.cycle([address, *other_managers])
        self._token = token
        self._rng = rng or Random(0)
        self._running: list[asyncio.Task[None]] = []

    async def __aenter__(self) -> Self:
        _raise_file_limit()
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.lose(len(self.agents))

    async def join(
        self, count: int, behaviour: Behaviour | None = None, *, share_root_ca: bool = False
    ) -> list[Agent]:
        """Add nodes concurrently and wait until they are registered.

        With `share_root_ca`, the root CA is fetched once instead of by every node.
        """
        root = await fetch_root_ca(self._address, self._token) if share_root_ca else b""
        behaviour = behaviour or Behaviour()
        async with asyncio.TaskGroup() as group:
            joins = [group.create_task(self._join(behaviour, root)) for _ in range(count)]
        return [task.result() for task in joins]

    async def lose(self, count: int) -> list[Agent]:
        """Disconnect the first `count` nodes, as if their hosts had lost power."""
        lost, self.agents = self.agents[:count], self.agents[count:]
        running, self._running = self._running[:count], self._running[count:]
        for task in running:
            task.cancel()
        await asyncio.gather(*running, return_exceptions=True)
        return lost

    @property
    def task_states(self) -> Counter[int]:
        """The number of assigned tasks in each state, as last reported by the nodes."""
        return Counter(state for agent in self.agents for state in agent.reported.values())

    @property
    def running(self) -> int:
        return self.task_states[RUNNING]

    @property
    def losses(self) -> Counter[str]:
        """The number of lost sessions by reason."""
        return Counter(reason for agent in self.agents for reason in agent.losses)

    async def wait_registered(self) -> None:
        """Wait until every node has a session."""
        await asyncio.gather(*(agent.registered.wait() for agent in self.agents))

    async def _join(self, behaviour: Behaviour, root: bytes) -> Agent:
        rng = Random(self._rng.random())
        certificates = await enrol(self._address, self._token, rng, root)
        agent = Agent(next(self._addresses), certificates, behaviour, rng)
        self._running.append(asyncio.get_running_loop().create_task(agent.run()))
        self.agents.append(agent)
        await agent.registered.wait()
        return agent


def _raise_file_limit() -> None:
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    with contextlib.suppress(ValueError):
        resource.setrlimit(resource.RLIMIT_NOFILE, (max(soft, hard), hard))
