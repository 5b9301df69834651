"""The stack's one stop and one start. Every request for them is a phase of its gate.

This runs in two threads with the node's rights. Whatever reads the files or Supervisor's objects is
passed to the main thread, which has the owner's.
"""

import contextlib
import os
import signal
import subprocess
import threading
import time
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path
from typing import Final

from swarmd.ctl.supervisord import operations, predecessor, unit
from swarmd.ctl.supervisord.settings import EndpointSettings
from swarmd.errors import SwarmError
from swarmd.launcher import python_command
from swarmd.rules import supervisor_programs
from swarmd.rules.lifecycle import stopping
from swarmd.state.stack_gates import STOP_MODULE, Gate, Phase
from swarmd.state.stack_units import StackUnit
from swarmd.supervisor_endpoint import starts
from swarmd.supervisor_endpoint.daemon import Daemon
from swarmd.system.service_managers.units import systemctl
from swarmd.system.trees import remove_tree

STOP_SIGNALS: Final = {signal.SIGTERM, signal.SIGINT, signal.SIGQUIT}
"""Every thread must block these, so that their sender is known."""
_IDLE_SECONDS: Final = 0.5
_POLL_SECONDS: Final = 0.05
_RETRY_SECONDS: Final = 1.0
_MANAGER_SECONDS: Final = 5.0
_ASSIGNMENT_SECONDS: Final = 20.0


class Lifecycle:
    """Carries out the phases of the gate. `on_ready` is called once clients can rely on it."""

    def __init__(
        self, daemon: Daemon, settings: EndpointSettings, on_ready: Callable[[], None]
    ) -> None:
        self._daemon = daemon
        self._cluster = daemon.cluster
        self._log = daemon.options.logger
        self._settings = settings
        self._on_ready = on_ready
        self._woken = threading.Event()
        self._has_stopped = self._is_leaving = False
        daemon.enter_phase, daemon.on_valid_files = self._enter, self._clear_note

    @property
    def _gate(self) -> Gate:
        return Gate.find(self._cluster.state_dir, self._settings.stack)

    def begin(self) -> None:
        """Start the threads. The caller must have the node's rights."""
        for target in (self._follow_gate, self._receive_signals):
            self._cluster.start_thread(target)

    def finish(self) -> None:
        """Complete a stop, once the sockets and the PID file are gone."""
        if self._has_stopped:
            self._gate.mark_stopped(os.environ.get("SWARMD_TASK_ID", ""))
            if self._gate.phase is Phase.STOPPING:
                self._gate.close()

    def _enter(self, phase: Phase) -> None:
        """Request a stop or a reload, or raise OSError."""
        if self._gate.phase is not Phase.STOPPING:
            self._gate.enter(phase)
        self._woken.set()

    def _clear_note(self) -> None:
        if self._gate.note != self._daemon.confinement.problem:
            self._report("")

    def _receive_signals(self) -> None:
        parent = os.getppid()
        while (sender := signal.sigwaitinfo(STOP_SIGNALS).si_pid) != parent:
            self._log.warn(f"received an exit request from pid {sender}")
            self._enter(Phase.STOPPING)
        # The node's supervisord sent it, so only this process is meant.
        self._is_leaving = True
        with contextlib.suppress(OSError, SwarmError):
            self._follow_service()
        self._cluster.in_loop(self._daemon.exit)

    def _follow_service(self) -> None:
        """Stop the unit with `swarmd stop STACK`, and disable it with `swarmd rm STACK`."""
        gate, cluster = self._gate, self._cluster
        if not (cluster.has_manager and gate.phase.is_open):
            return
        specs = cluster.in_loop(
            partial(cluster.call, partial(operations.list_specs, stack=self._settings.stack))
        )
        record = unit.find_record(cluster.state_dir, self._settings.stack)
        if supervisor_programs.endpoint_name(self._settings.stack) not in specs:
            if record and not specs:
                unit.detach(record, cluster.state_dir)
            if not specs:
                remove_tree(self._gate.directory)
        elif record and all(map(stopping.is_off, specs.values())):
            gate.close()
            # The unit's main process now exits, but Restart=always would start it again.
            systemctl("stop", "--no-block", "--", record.name)

    def _follow_gate(self) -> None:
        is_ready = False
        while not self._has_stopped:
            self._woken.clear()
            phase = self._gate.phase
            if self._is_leaving:  # a removed gate is new, and a start would undo the removal
                return
            if phase in (Phase.STOPPING, Phase.STOPPED):
                self._shut_down()
            elif phase is Phase.RELOADING:
                self._stop_programs()
                self._restart_listeners()
                self._gate.advance(phase, Phase.STARTING)
            elif phase is Phase.CHECKING:
                self._check()
            elif phase.is_start:
                self._start(phase)
            elif is_ready:
                if self._gate.take_reopen_request():
                    os.kill(os.getpid(), signal.SIGUSR2)
                self._woken.wait(_IDLE_SECONDS)
            else:
                self._cluster.in_loop(self._cluster.resume)
                if self._daemon.confinement.problem and not self._gate.note:  # as after an upgrade
                    self._report("")
                self._on_ready()
                self._upgrade()
                is_ready = True

    def _upgrade(self) -> None:
        """Convert the stored data of 0.6.0: a blocked unit, and dependencies for priorities."""
        with self._converting():
            if self._cluster.has_manager:
                self._cluster.in_loop(self._daemon.drop_dependencies)
        with self._converting():
            if record := unit.convert(self._settings, self._cluster.state_dir):
                self._gate.register_endpoint()
                # The unit's own commands may need this thread.
                self._cluster.start_thread(partial(self._start_converted, record))

    def _start_converted(self, record: StackUnit) -> None:
        with self._converting():
            unit.start_converted(record, self._cluster.state_dir)

    @contextlib.contextmanager
    def _converting(self) -> Iterator[None]:
        try:
            yield
        except (OSError, SwarmError) as error:
            self._log.critical(f"cannot convert the stack of swarmd 0.6.0: {error}")

    def _shut_down(self) -> None:
        self._cluster.in_loop(partial(self._daemon.exit, awaits_programs=True))
        self._stop_programs()
        self._has_stopped = True
        self._cluster.in_loop(self._daemon.exit)

    def _stop_programs(self) -> None:
        self._cluster.is_stopping = True
        command = python_command(
            STOP_MODULE, str(self._cluster.state_dir.root), self._settings.stack
        )
        while error := _run(command):
            self._log.critical(error)
            time.sleep(_RETRY_SECONDS)

    def _restart_listeners(self) -> None:
        while not self._cluster.in_loop(self._daemon.remove_listeners):
            time.sleep(_POLL_SECONDS)
        self._cluster.in_loop(self._daemon.start_listeners)

    def _check(self) -> None:
        try:
            self._cluster.in_loop(self._daemon.check_files)
        except SwarmError as error:
            self._report(f"nothing was reloaded: {error}")
            self._gate.advance(Phase.CHECKING, Phase.RUNNING)
        else:
            self._gate.advance(Phase.CHECKING, Phase.RELOADING)

    def _start(self, phase: Phase) -> None:
        cluster = self._cluster
        _wait(lambda: cluster.has_manager, _MANAGER_SECONDS)
        start = partial(starts.start, self._daemon, keeps_names=phase is not Phase.STARTING)
        self._report(cluster.in_loop(start))
        # The node can keep the order only among the tasks that it knows.
        _wait(partial(cluster.in_loop, partial(starts.is_assigned, cluster)), _ASSIGNMENT_SECONDS)
        cluster.in_loop(cluster.resume)
        has_tasks = cluster.in_loop(partial(starts.has_waiting_tasks, cluster))
        self._gate.advance(phase, Phase.OPEN if has_tasks else Phase.RUNNING)

    def _report(self, note: str) -> None:
        if note := note or self._daemon.confinement.problem:
            self._log.critical(note)
        self._gate.set_note(note)


def yields_to_supervisord(gate: Gate, settings: EndpointSettings) -> bool:
    """Keep the stack stopped if the real supervisord runs its file, as after a reinstallation."""
    if not (gate.phase.is_start and (other := predecessor.find_process(Path(settings.file)))):
        return False
    gate.mark_stopped(os.environ.get("SWARMD_TASK_ID", ""))
    gate.close(
        f"supervisord (pid {other.pid}) runs {settings.file}: stop it and run"
        f" `swarmd start {settings.stack}`, or keep it and run `swarmd rm {settings.stack}`"
    )
    return True


def _run(command: tuple[str, ...]) -> str:
    """Run a program that the node can stop together with this one, and return its error."""
    try:
        result = subprocess.run(  # noqa: S603
            command,
            capture_output=True,
            errors="replace",
            check=False,
            preexec_fn=unblock_signals,
        )
    except OSError as error:
        return f"cannot stop the programs: {error}"
    return result.stderr.strip() or f"exit {result.returncode}" if result.returncode else ""


def unblock_signals() -> None:
    signal.pthread_sigmask(signal.SIG_UNBLOCK, STOP_SIGNALS)


def _wait(condition: Callable[[], object], seconds: float) -> None:
    deadline = time.monotonic() + seconds
    while not condition() and time.monotonic() < deadline:
        time.sleep(_POLL_SECONDS)
