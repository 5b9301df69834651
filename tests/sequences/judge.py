"""Compare a server with the model after a step."""

import re
import subprocess
import time
from collections import Counter
from collections.abc import Iterable, Sequence
from typing import Final

from tests.sequences import application
from tests.sequences.faults import Harm
from tests.sequences.host import Command
from tests.sequences.model import Node, Replica, ViolationError, World, describe
from tests.sequences.processes import Process
from tests.sequences.runs import Runs
from tests.sequences.server import Server
from tests.sequences.steps import Call, Step

_MAX_PAUSE_SECONDS: Final = 8
# The table takes a quarter of the CPU time of --json.
_ROW: Final = re.compile(
    r"(?m)^(?:shop_|site_|books_|crm_)?(?!endpoint)([a-z]+)  +([a-z ]+?)  +(?:-|(\d+)/\d+) "
)


class _UnsettledError(ViolationError):
    """A difference that is allowed for a while."""


class Judge:
    def __init__(self, server: Server, runs: Runs) -> None:
        self._server = server
        self._runs = runs
        self._has_data = False

    def check_processes(self, worlds: Sequence[World], rule: str) -> None:
        if not self._matching(worlds):
            expected = "\n      or: ".join({describe(world.running()) for world in worlds})
            running = describe(program.replica for program in self._server.programs)
            raise ViolationError(f"{rule}\nexpected: {expected}\n running: {running}")

    def settle(self, worlds: Sequence[World], *, is_unattended: bool) -> list[World]:
        """Wait until the processes and the reports agree with some states, and return those.

        An operation is unattended if its client may have exited before its end.
        """
        server = self._server
        deadline = time.monotonic() + server.timeout
        pause = 2 if is_unattended else 0.3
        while True:
            server.watch(deadline - time.monotonic(), lambda: self._matching(worlds))
            self._runs.check_causes()
            self.check_processes(worlds, "wrong processes")
            try:
                return self._confirm(self._matching(worlds), pause, is_unattended)
            except _UnsettledError:
                if time.monotonic() > deadline:
                    raise
            pause = min(2 * pause + 1, _MAX_PAUSE_SECONDS)  # Each report costs a client's startup.

    def check_released(self, call: Call, world: World, command: Command) -> None:
        """Check that a release has reached every replica, even if another has replaced it."""
        expected, seen = (
            Counter(replica.name for replica in replicas if replica.release == call.args.release)
            for replicas in (call.apply(world).running(), self._server.seen)
        )
        if expected - seen:
            raise ViolationError(f"exit status 0 for an unfinished release\n{command}")

    def check_restarted(self, call: Call, before: set[Process]) -> None:
        kept = [program.replica for program in before & self._server.programs]
        if missed := list(filter(call.touches, kept)):
            raise ViolationError(f"not restarted\n{describe(missed)}")

    def check_bystanders(self, step: Step, before: set[Process]) -> None:
        if step.harm is Harm.HOST:
            return
        running = {program.replica for program in self._server.programs}
        restarted = [
            replica
            for replica in running & {each.replica for each in before - self._server.programs}
            if not any(call.touches(replica) for call in step.calls)
            and not (step.fault and replica.belongs_to(step.fault.victim))
        ]
        if restarted:
            raise ViolationError(f"an unrelated program was restarted\n{describe(restarted)}")

    def check_interrupted_migration(self, *, is_certain: bool) -> bool:
        """Wait for the end of a first deployment. Return whether its migration was interrupted."""
        server, deadline = self._server, time.monotonic() + self._server.timeout
        while listing := self._list_unfinished():
            if time.monotonic() > deadline:
                raise ViolationError(f"an operation never ends\n{listing}")
            server.watch(2)
        self._runs.check_causes()
        status = server.run("swarmd status --check")
        has_failed = _rows(status).get("migrate", ("",))[0] == "failed" and status.status == 4
        if is_certain and not has_failed:
            raise ViolationError(f"an interrupted migration is no problem\n{status}")
        return has_failed

    def check_data(self) -> None:
        """Put a file in the first data directory of `db`, and expect it in every later one."""
        for program in self._server.programs:
            if program.replica.name == "db":
                directory = program.environment["DATA_DIRECTORY"]
                file = self._server.host.path(directory) / "rows"
                if self._has_data and not file.exists():
                    raise ViolationError(f"the data is lost\n{directory}")
                if not self._has_data:
                    file.touch()
                    subprocess.run(["sync", file, file.parent], check=True)  # as a database would
                self._has_data = True

    def _matching(self, worlds: Sequence[World]) -> list[World]:
        running = _replicas(self._server.programs)
        return [world for world in worlds if world.running() == running]

    def _list_unfinished(self) -> Command | None:
        listing = self._server.run("swarmctl deployment ls --format {{.State}}")
        is_busy = listing.status or {"running", "rolling back"} & set(listing.output.splitlines())
        return listing if is_busy else None

    def _confirm(self, worlds: Sequence[World], pause: float, is_unattended: bool) -> list[World]:
        server, programs = self._server, self._server.programs
        if server.watch(pause, lambda: server.programs != programs):
            raise _UnsettledError("the processes keep changing")
        if (children := _replicas(server.find(application.CHILD))) != _replicas(programs):
            raise _UnsettledError(f"wrong child processes\n{describe(children)}")
        if is_unattended and (listing := self._list_unfinished()):
            raise _UnsettledError(f"an operation never ends\n{listing}")
        if is_unattended and (names := _with_canary(worlds)):  # The list omits a canary's start.
            messages = server.run(f"swarmctl service inspect {names}")
            if "canary starting" in messages.output:
                raise _UnsettledError(f"a canary never finishes its start\n{messages}")
        status = server.run("swarmd status --check")
        if server.programs != programs:
            raise _UnsettledError("the processes keep changing")
        if not (
            confirmed := [world for world in worlds if _agrees(status, world, server, self._runs)]
        ):
            running = describe(_replicas(programs))
            raise _UnsettledError(f"status disagrees\nrunning: {running}\n{status}")
        return confirmed


def _with_canary(worlds: Sequence[World]) -> str:
    names = {name for world in worlds for name, own in world.services.items() if own.canary}
    return " ".join(f"shop_{name}" for name in sorted(names))


def _rows(status: Command) -> dict[str, tuple[str, int]]:
    return {name: (state, int(up or 0)) for name, state, up in _ROW.findall(status.output)}


def _agrees(status: Command, world: World, server: Server, runs: Runs) -> bool:
    rows = _rows(status)
    counts = Counter({name: up for name, (_, up) in rows.items() if name not in world.jobs})
    if counts != Counter(replica.name for replica in world.running()):
        return False
    if world.node is Node.STOPPED:
        return status.status == 3
    loops = {
        name for name, (state, _) in rows.items() if state == "failing" and server.may_loop(name)
    }
    has_failed_run = any(state == "failed" for state, _ in rows.values())
    return (
        status.status == (4 if loops or has_failed_run else 0)
        and "partial view" not in status.output  # That status is also 4.
        and rows.keys() == world.services.keys() | world.jobs.keys()
        and all(
            name in loops or state in _states(world, name, runs)
            for name, (state, _) in rows.items()
        )
    )


def _states(world: World, name: str, runs: Runs) -> tuple[str, ...]:
    if name in world.jobs:
        return runs.states(world.jobs[name])
    if name == "migrate":
        return runs.migration_states(world)
    if name == "nightly":
        return ("stopped",) if world.services[name].is_stopped else ("scheduled", "failed")
    state = "running" if world.running(name) else "stopped"
    return (state, "updating") if world.services[name].canary else (state,)


def _replicas(processes: Iterable[Process]) -> list[Replica]:
    """Renumber the workers, because scaling down may remove any of them."""
    replicas = sorted(process.replica for process in processes)
    workers = [replica for replica in replicas if replica.name == "worker"]
    renumbered = [worker._replace(slot=slot) for slot, worker in enumerate(workers, 1)]
    return sorted([*(each for each in replicas if each.name != "worker"), *renumbered])
