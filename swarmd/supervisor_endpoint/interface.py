"""The XML-RPC methods that go to the manager. All others are Supervisor's own."""

# ruff: noqa: N802 - the names are Supervisor's

import functools
from collections.abc import Callable, Generator, Iterable, Iterator
from typing import Any

from supervisor.http import NOT_DONE_YET
from supervisor.options import NotFound, ProcessException
from supervisor.rpcinterface import SupervisorNamespaceRPCInterface as Original
from supervisor.rpcinterface import isRunning, make_allfunc
from supervisor.states import RUNNING_STATES
from supervisor.states import ProcessStates as Code
from supervisor.xmlrpc import Faults, RPCError

from swarmd.ctl.supervisord import operations
from swarmd.errors import SwarmError
from swarmd.state.stack_gates import Phase
from swarmd.supervisor_endpoint import limits
from swarmd.supervisor_endpoint.daemon import Change
from swarmd.supervisor_endpoint.process import Process
from swarmd.supervisor_endpoint.unfinished_stops import ClientStops

Method = Callable[..., Any]


def _override(fault: int = Faults.FAILED) -> Callable[[Method], Method]:
    """Report errors as a fault, and keep the documentation that clients can request."""

    def decorate(method: Method) -> Method:
        @functools.wraps(getattr(Original, method.__name__))
        def call(self: Any, *arguments: Any, **keywords: Any) -> Any:
            self._update(method.__name__)
            try:
                return method(self, *arguments, **keywords)
            except SwarmError as error:
                raise RPCError(fault, str(error)) from error

        return call

    return decorate


def _deferred(steps: Generator[None, None, Any]) -> Method:
    """Return a callback in Supervisor's form, which advances a generator until it returns."""

    def advance() -> Any:
        try:
            next(steps)
        except StopIteration as end:
            return end.value
        return NOT_DONE_YET

    advance.delay = limits.RESPONSE_POLL_SECONDS  # type: ignore[attr-defined]
    return advance


def _stored(change: Change, fault: int, name: str) -> Iterator[None]:
    while change.error is None:
        yield
    if change.error:
        raise RPCError(fault, f"{name}: {change.error}")


def _started(
    change: Change, process: Process, name: str, starts: int
) -> Generator[None, None, bool]:
    """Wait until the process has had a number of successful starts."""
    yield from _stored(change, Faults.SPAWN_ERROR, name)
    while process.starts < starts:
        if process.view.error:
            raise RPCError(Faults.SPAWN_ERROR, name)
        if not process.is_wanted:
            raise RPCError(Faults.ABNORMAL_TERMINATION, name)
        yield
    return True


def _stopped(
    change: Change, process: Process, name: str, wait: bool
) -> Generator[None, None, bool]:
    yield from _stored(change, Faults.FAILED, name)
    # Without a manager, the node may not know of the stop yet.
    while wait and process.is_alive and not (process.is_wanted and process.has_manager):
        yield
    return True


class Interface(Original):  # type: ignore[misc]
    """The `supervisor` namespace."""

    @_override()
    def startProcess(self, name: str, wait: bool = True) -> Any:
        _, process = self._getGroupAndProcess(name)
        if not isinstance(process, Process) or process.state in RUNNING_STATES:
            return super().startProcess(name, wait)
        limits.Channel.current.stops.task_ids.clear()  # the next stop begins another command
        unfinished, task_id = self.supervisord.unfinished_stops, process.view.task.id
        unfinished.add([task_id])  # unless the start is accepted
        try:
            process.get_execv_args()
        except ProcessException as error:
            fault = Faults.NO_FILE if isinstance(error, NotFound) else Faults.NOT_EXECUTABLE
            raise RPCError(fault, str(error)) from error
        if process.state == Code.STOPPING:
            raise RPCError(Faults.ABNORMAL_TERMINATION, name)
        unfinished.discard([task_id])
        process.reopenlogs()
        change = self.supervisord.request(operations.start, process)
        return _deferred(_started(change, process, name, process.starts + bool(wait)))

    @_override()
    def stopProcess(self, name: str, wait: bool = True) -> Any:
        _, process = self._getGroupAndProcess(name)
        if not isinstance(process, Process):
            return super().stopProcess(name, wait)
        if process.state not in RUNNING_STATES:
            self._end_retries([process])
            self.supervisord.unfinished_stops.discard([process.view.task.id])
            self.supervisord.unfinished_stops.save()
            raise RPCError(Faults.NOT_RUNNING, name)
        client = limits.Channel.current.stops
        client.task_ids.add(process.view.task.id)
        client.pending += 1
        self.supervisord.unfinished_stops.add(client.task_ids)
        return _deferred(self._confirm(client, self._request_stop(process, name, wait)))

    def _confirm(
        self, client: ClientStops, stop: Generator[None, None, bool]
    ) -> Generator[None, None, bool]:
        """Follow a stop. This does not finish if the client disconnects first."""
        try:
            result = yield from stop
        finally:
            client.pending -= 1
        if not (client.pending or self.supervisord.is_ending):
            self.supervisord.unfinished_stops.discard(client.task_ids)
            self.supervisord.unfinished_stops.save()
        return result

    @_override()
    def stopProcessGroup(self, name: str, wait: bool = True) -> Any:
        result = super().stopProcessGroup(name, wait)
        self._end_retries(self.supervisord.process_groups[name].processes.values())
        return result

    @_override()
    def stopAllProcesses(self, wait: bool = True) -> Any:
        # This is no stop by name, so it is never confirmed, and the next boot undoes it.
        unfinished = self.supervisord.unfinished_stops
        unfinished.add(item.view.task.id for item in self.supervisord.programs() if item.is_wanted)
        unfinished.save()
        self._end_retries(process for _, process in self._getAllProcesses())
        stop_all = make_allfunc(self._getAllProcesses(), isRunning, self._stop, wait=wait)
        stop_all.delay = limits.RESPONSE_POLL_SECONDS
        return stop_all

    def _stop(self, name: str, wait: bool) -> Any:
        _, process = self._getGroupAndProcess(name)
        if not isinstance(process, Process):
            return super().stopProcess(name, wait)
        return _deferred(self._request_stop(process, name, wait))

    def _request_stop(self, process: Process, name: str, wait: bool) -> Generator[None, None, bool]:
        self.supervisord.spare_caller(process)
        return _stopped(self.supervisord.request(operations.stop, process), process, name, wait)

    def _end_retries(self, processes: Iterable[Any]) -> None:
        """Stop the replicas that Supervisor skips as not running, but that would start again."""
        self.supervisord.stop_now(item for item in processes if item.state not in RUNNING_STATES)

    @_override(Faults.CANT_REREAD)
    def reloadConfig(self) -> Any:
        return [self.supervisord.reread()]

    @_override()
    def addProcessGroup(self, name: str) -> Any:
        return super().addProcessGroup(name)

    @_override()
    def removeProcessGroup(self, name: str) -> Any:
        return super().removeProcessGroup(name)

    @_override(Faults.CANT_REREAD)
    def restart(self) -> bool:
        self.supervisord.check_files()
        self.supervisord.spare_caller()
        self.supervisord.request_phase(Phase.RELOADING)
        return True

    @_override()
    def shutdown(self) -> bool:
        self.supervisord.spare_caller()
        self.supervisord.request_phase(Phase.STOPPING)
        self.supervisord.exit(awaits_programs=True)
        return True


# `system.listMethods` does not find inherited methods.
for _name in vars(Original).keys() - vars(Interface).keys():
    if not _name.startswith("_"):
        setattr(Interface, _name, getattr(Original, _name))
