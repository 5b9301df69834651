"""The events in the life of a program. Each one begins the fault and returns during it."""

import os
import signal
from collections.abc import Callable

from tests.fakes.running_node import is_alive
from tests.faults.matrix.faults import Fault
from tests.faults.matrix.server import Server
from tests.support.nodes.cluster import wait


def crash(server: Server, fault: Fault) -> None:
    fault.begin()
    _kill(server.subject.doom())


def health(server: Server, fault: Fault) -> None:
    fault.begin()
    server.subject.doom()
    (server.subject.directory / "sick").touch()


def stop(server: Server, fault: Fault) -> None:
    fault.begin()
    server.subject.doom()
    server.subject.replicas = 0
    server.manager.update_spec(
        "service",
        server.subject.id,
        lambda spec: setattr(spec.replicated, "replicas", 0),
        settle=False,
    )


def rotation(server: Server, fault: Fault) -> None:
    fault.begin()
    server.subject.write((b"x" * 99 + b"\n") * 30_000)


def agent(server: Server, fault: Fault) -> None:
    """Kill the agent after a restart that it may not have saved, and crash the program again."""
    pid = server.node.worker_pid("agent")
    crash(server, fault)
    if fault.allows_spawning:
        server.wait_programs()
    _kill(pid)
    if fault.allows_spawning:
        _kill(server.subject.doom())


def boot(server: Server, fault: Fault) -> None:
    """Boot after a power failure, and crash the program once it runs."""
    server.power_off()
    fault.boot()
    if fault.allows_spawning:
        server.wait_programs()
        _kill(server.subject.doom())


def _kill(pid: int) -> None:
    os.kill(pid, signal.SIGKILL)
    wait(lambda: not is_alive(pid), "the exit")


EVENTS: dict[str, Callable[[Server, Fault], None]] = {
    event.__name__: event for event in (crash, health, stop, rotation, agent, boot)
}
