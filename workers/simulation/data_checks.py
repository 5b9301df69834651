"""The invariants of data directories, according to the disks and processes of the hosts.

A process writes a new version when it starts and when it exits. A replica is tracked from the time
at which the cluster knows its only usable copy, until the operator gives that copy up.
"""

import contextlib
import itertools
from collections.abc import Iterable, Iterator
from functools import partial

from swarmd.api import tasks
from swarmd.api.runtime import replica_data
from swarmd.api.settings import options
from swarmd.state.artifact_dirs import ArtifactDirs
from workers.agent.data.directories import Directory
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
        self._latest = checker.cluster.latest_data
        self._report = checker.report_violation
        self._versions = itertools.count(1)
        self._written: dict[tuple[str, Host], None] = {}
        self._overridden: list[str] = []
        for host in self._hosts:
            host.engine.on_change = partial(self._write, host)

    def holders(self, replica: str) -> list[Host]:
        return [host for host in self._hosts if _content(host, replica)]

    @contextlib.contextmanager
    def overriding(self, replica: str) -> Iterator[None]:
        """Stop tracking a replica for a request that gives up its latest data."""
        self._latest.pop(replica, None)
        self._overridden.append(replica)
        try:
            yield
        finally:
            self._overridden.remove(replica)

    @contextlib.contextmanager
    def deleting(self, replica: str, host: Host) -> Iterator[None]:
        """Allow a request to delete one directory."""
        self._check_kept()
        is_stale = _directory(host, replica).stale.exists() and replica in self._latest
        with contextlib.nullcontext() if is_stale else self.overriding(replica):
            try:
                yield
            finally:
                self._written.pop((replica, host), None)

    def track(self) -> None:
        """Start to track each replica that runs on its only usable copy."""
        for replica, record in self._cluster.data.items():
            is_changing = replica in self._overridden or record.move.state in replica_data.ACTIVE
            if is_changing or replica in self._latest:
                continue
            usable = [host for host in self._hosts if self._may_use(host, replica)]
            is_known = [host.node_id for host in usable] == [record.home.node_id]
            if is_known and _is_writing(usable[0], replica):
                self._latest[replica] = _content(usable[0], replica)

    def find_differences(self) -> Iterator[str]:
        """Yield the moves that are active, and the replicas that have not found their data."""
        self._check_kept()
        cluster = self._cluster
        for replica, record in cluster.data.items():
            if record.move.state in replica_data.ACTIVE:
                yield f"the move of {replica} has not ended"
            for host in self.holders(replica) if replica in self._latest else ():
                is_other = host.node_id in cluster.nodes and host.node_id != record.home.node_id
                if is_other and not _directory(host, replica).why_unusable():
                    yield f"the copy of {replica} on {host.name} is neither current nor stale"

    def _may_use(self, host: Host, replica: str) -> bool:
        directory = _directory(host, replica)
        statuses = host.runtime.tasks.task_statuses() if host.runtime else ()
        return (
            (directory.has_data() and not directory.stale.exists())
            or _is_writing(host, replica)
            or any(tasks.is_wanted(t) and replica_data.used_by(t) == replica for t, _ in statuses)
        )

    def _write(self, host: Host, process: Process) -> None:
        if not options.of_task(process.task).data_directory:
            return
        replica = replica_data.name_of(process.task)
        path = _directory(host, replica).path
        if process.is_running:
            self._check_start(host, replica, f"{process} starts on {host.name}")
        if not path.exists():
            self._report("data-kept", f"the directory of {process} was deleted while it was in use")
            return
        write(path, version := b"%d" % next(self._versions))
        self._written[replica, host] = None
        if replica in self._latest:
            self._latest[replica] = version

    def _check_start(self, host: Host, replica: str, event: str) -> None:
        if not coverage.applies("data", {"new or given up": replica not in self._latest}):
            return
        for other in self._hosts:
            if other is not host and _is_writing(other, replica):
                self._report("data", f"{event} while {other.name} writes to {replica}")
        if (content := _content(host, replica)) != self._latest[replica]:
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
