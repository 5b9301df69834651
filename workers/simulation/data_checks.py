"""The invariants of data directories, according to the disks and processes of the hosts.

A process writes a new version when it starts and when it exits. Each start must find the last
version, except from an operator's choice to give it up until one usable copy is left.
"""

import contextlib
import itertools
from collections.abc import Iterable, Iterator
from functools import partial
from random import Random

from swarmd.api import tasks
from swarmd.api.conditions import TaskCondition
from swarmd.rules.runtime import replica_data
from swarmd.rules.settings import options
from swarmd.state.artifact_dirs import ArtifactDirs
from swarmd.system.trees import remove_tree
from workers.agent.data.directories import Directory, find
from workers.simulation import coverage
from workers.simulation.checker import Checker
from workers.simulation.engine import Process
from workers.simulation.fakes.data_calls import read, write
from workers.simulation.host import Host


class DataChecks:
    """The versions that processes have written, also on hosts that have left the cluster."""

    def __init__(self, hosts: Iterable[Host], checker: Checker) -> None:
        self._hosts = list(hosts)
        self._cluster = checker.cluster
        self._latest = dict[str, bytes]()
        self._given_up: set[str] = set()
        self._checker = checker
        self._report = checker.report_violation
        self._versions = itertools.count(1)
        self._written: dict[tuple[str, Host], None] = {}
        self._overridden: list[str] = []
        for host in self._hosts:
            host.engine.on_change = partial(self._write, host)

    def holders(self, replica: str) -> list[Host]:
        return [host for host in self._hosts if _content(host, replica)]

    def newest(self, replica: str) -> list[Host]:
        return [h for h in self.holders(replica) if _content(h, replica) == self._latest[replica]]

    def note_restore(self) -> None:
        self._checker.is_restored = True

    def wipe(self, replica: str, host: Host, rng: Random) -> None:
        """Delete a disk, a directory or its files. This exempts no start."""
        self._check_kept()
        directory = _directory(host, replica)
        names = [item.replica for item in find(ArtifactDirs(host.system.state_dir))]
        remove_tree(rng.choice((directory.path, *directory.path.parents[:2])))
        if directory.stamps.latest().filled and rng.choice((True, False)):
            directory.path.mkdir(parents=True)
        for name in names:
            if not _content(host, name):
                self._written.pop((name, host), None)
                self._cluster.doubtful_data.add(name)

    @contextlib.contextmanager
    def overriding(self, replica: str) -> Iterator[None]:
        """Exempt a replica for a request that gives up its latest data."""
        self._given_up.add(replica)
        self._cluster.doubtful_data.add(replica)
        self._overridden.append(replica)
        try:
            yield
        finally:
            self._overridden.remove(replica)

    @contextlib.contextmanager
    def deleting(self, replica: str, host: Host) -> Iterator[None]:
        """Allow a request to delete one directory."""
        self._check_kept()
        is_stale = (
            self.newest(replica) not in ([], [host]) and _directory(host, replica).stale.exists()
        )
        with contextlib.nullcontext() if is_stale else self.overriding(replica):
            try:
                yield
            finally:
                self._written.pop((replica, host), None)

    def track(self) -> None:
        """End the exemption of each replica that runs on its only usable copy."""
        for replica, record in self._cluster.data.items():
            is_changing = replica in self._overridden or record.move.state in replica_data.ACTIVE
            if is_changing or replica not in self._cluster.doubtful_data:
                continue
            usable = [host for host in self._hosts if self._may_use(host, replica)]
            is_known = [host.node_id for host in usable] == [record.home.node_id]
            if is_known and _is_writing(usable[0], replica):
                self._latest[replica] = _content(usable[0], replica)
                self._given_up.discard(replica)
                self._cluster.doubtful_data.discard(replica)

    def find_differences(self) -> Iterator[str]:
        """Yield the moves that are active, and the replicas that have not found their data."""
        self._check_kept()
        cluster = self._cluster
        for task in filter(tasks.is_wanted, cluster.tasks.values()):
            if replica_data.used_by(task) and TaskCondition.WAITING.holds(task.status):
                yield f"task {task.id} is still {task.status.err}"
        for replica, record in cluster.data.items():
            if record.move.state in replica_data.ACTIVE:
                yield f"the move of {replica} has not ended"
            is_doubtful = self._checker.is_restored or replica in cluster.doubtful_data
            for host in () if is_doubtful else self.holders(replica):
                is_other = host.node_id in cluster.nodes and host.node_id != record.home.node_id
                if is_other and not _directory(host, replica).obstacle():
                    yield f"the copy of {replica} on {host.name} is neither current nor stale"

    def _may_use(self, host: Host, replica: str) -> bool:
        directory = _directory(host, replica)
        statuses = host.runtime.tasks.task_statuses() if host.runtime else ()
        return (
            (directory.describe() is not None and not directory.obstacle())
            or _is_writing(host, replica)
            or any(tasks.is_wanted(t) and replica_data.used_by(t) == replica for t, _ in statuses)
        )

    def _write(self, host: Host, process: Process) -> None:
        if not options.of_task(process.task).data_directory:
            return
        replica = replica_data.used_by(process.task)
        path = _directory(host, replica).path
        if process.is_running:
            self._check_start(host, replica, f"{process} starts on {host.name}")
        if not path.exists():
            self._report("data-kept", f"the directory of {process} was deleted while it was in use")
            return
        write(path, version := b"%d" % next(self._versions))
        self._written[replica, host] = None
        self._latest[replica] = version

    def _check_start(self, host: Host, replica: str, event: str) -> None:
        if not coverage.applies("data", {"given up by the operator": replica in self._given_up}):
            return
        for other in self._hosts:
            if other is not host and _is_writing(other, replica):
                self._report("data", f"{event} while {other.name} writes to {replica}")
        if (content := _content(host, replica)) != self._latest.get(replica, b""):
            self._report("data", f"{event} with {'outdated' if content else 'no'} data")

    def _check_kept(self) -> None:
        for replica, host in self._written:
            coverage.evaluate("data-kept")
            if not _content(host, replica):
                self._report("data-kept", f"{replica} was deleted on {host.name}")


def _directory(host: Host, replica: str) -> Directory:
    return Directory(ArtifactDirs(host.system.state_dir), replica)


def _content(host: Host, replica: str) -> bytes:
    return read(_directory(host, replica).path)


def _is_writing(host: Host, replica: str) -> bool:
    return any(replica_data.used_by(process.task) == replica for process in host.engine.alive)
