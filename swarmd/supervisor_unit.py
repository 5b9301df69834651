"""The holder, which takes supervisord's place as the main process of its systemd unit.

    python -m swarmd.supervisor_unit hold GATE STATE_DIR STACK
    python -m swarmd.supervisor_unit reload GATE STATE_DIR STACK

It has the unit's user, variables and sandbox, and so only makes requests through the stack's gate.
It stays resident, and imports little.
"""

import os
import signal
import subprocess
import sys
import time
from collections.abc import Callable
from pathlib import Path
from typing import Final, NoReturn

from swarmd.errors import ExitStatus
from swarmd.state.stack_gates import STOP_MODULE, Gate, Phase
from swarmd.system.service_managers.notify import extend_timeout, notify

_POLL_SECONDS: Final = 0.05
_IDLE_SECONDS: Final = 0.5
_START_SECONDS: Final = 120.0
_ABSENT_SECONDS: Final = 3.0  # after which a missing endpoint may have been stopped by name
_ENDPOINT_SECONDS: Final = 15.0
_STOP_SIGNALS: Final = {signal.SIGTERM, signal.SIGINT, signal.SIGQUIT}
_SIGNALS: Final = {*_STOP_SIGNALS, signal.SIGHUP, signal.SIGUSR2}


class _StopRequestedError(Exception):
    """systemd has cancelled the start."""


class Holder:
    def __init__(self, gate: str, state_dir: str, stack: str) -> None:
        self._gate = Gate(Path(gate))
        self._state_dir = state_dir
        self._stack = stack
        self._status = ""

    def hold(self) -> None:
        """Start the stack, and return when it has stopped."""
        signal.pthread_sigmask(signal.SIG_BLOCK, _SIGNALS)
        try:
            self._start()
            # If the gate is removed, the programs keep running.
            while self._gate.exists and self._gate.phase not in (Phase.STOPPED, Phase.NEW):
                if (number := self._receive(_IDLE_SECONDS)) == signal.SIGHUP:
                    self._gate.advance(Phase.RUNNING, Phase.CHECKING)
                elif number == signal.SIGUSR2:
                    self._gate.request_reopen()
                self._report()
        except _StopRequestedError:
            notify(STOPPING="1")
            self._stop()

    def reload(self) -> None:
        """Have the endpoint check the files, stop the programs and start them."""
        gate = self._gate
        if not self._wait(lambda: gate.has_endpoint and gate.phase.is_open, _ENDPOINT_SECONDS):
            self._fail("its endpoint is not running")
        gate.enter(Phase.CHECKING)
        while not self._wait(lambda: gate.phase in (Phase.RUNNING, Phase.STOPPED), _START_SECONDS):
            if gate.phase is not Phase.RELOADING:  # only a stop may take longer
                gate.advance(Phase.CHECKING, Phase.RUNNING)
                self._fail("its programs did not start")
        if gate.note or gate.phase is Phase.STOPPED:
            self._fail(gate.note or "it was stopped")

    def _start(self) -> None:
        gate = self._gate
        if not self._wait(lambda: gate.exists, _START_SECONDS):
            self._fail("swarmd is not running")
        gate.save_variables(dict(os.environ))
        if gate.phase is Phase.STOPPING:
            self._stop()
        # In any other phase, an earlier holder has crashed, or the programs were already running.
        if gate.phase in (Phase.NEW, Phase.STOPPED):
            gate.set_note("")
        gate.advance(Phase.NEW, Phase.BOOTING)
        gate.advance(Phase.STOPPED, Phase.STARTING)
        if not (self._wait(lambda: gate.has_endpoint, _ABSENT_SECONDS) or gate.phase.is_open):
            self._run("swarmd", "start", "--timeout=5s", f"{self._stack}_endpoint")
        if not self._wait(self._has_started, _START_SECONDS) and not gate.phase.is_open:
            gate.advance(Phase.BOOTING, Phase.NEW)
            gate.advance(Phase.STARTING, Phase.STOPPED)
            self._fail("its programs did not start")
        if gate.phase is Phase.STOPPED:
            self._fail(gate.note or "it was stopped")
        if gate.note:
            _say(f"Warning: {gate.note}")
        self._report()
        notify(READY="1")

    def _report(self) -> None:
        """Keep the text in `systemctl status` current."""
        gate = self._gate
        state = "swarmd runs the programs" if gate.has_endpoint else "the endpoint is not running"
        if (status := gate.note or f"{state}: see `swarmd status`") != self._status:
            self._status = status
            notify(STATUS=status)

    def _has_started(self) -> bool:
        gate = self._gate
        is_served = gate.has_endpoint or bool(gate.note)
        return gate.phase is Phase.STOPPED or (gate.phase is Phase.RUNNING and is_served)

    def _stop(self) -> None:
        """Wait for the endpoint to stop the programs and itself. Root needs no endpoint."""
        gate, is_root = self._gate, os.getuid() == 0
        deadline = time.monotonic() + _ENDPOINT_SECONDS
        while gate.exists and (gate.phase is not Phase.STOPPED or gate.has_endpoint):
            if gate.phase not in (Phase.STOPPING, Phase.STOPPED):
                gate.enter(Phase.STOPPING)
            has_endpoint, is_late = gate.has_endpoint, time.monotonic() > deadline
            if is_root and (is_late or not has_endpoint):  # it may hang
                if not self._run(STOP_MODULE, self._state_dir, self._stack, "--endpoint"):
                    self._fail("its programs may still be running")
                gate.close()
                return
            if has_endpoint and not is_root:
                deadline = time.monotonic() + _ENDPOINT_SECONDS
            elif is_late:
                self._fail("its endpoint is not running, so its programs may still be")
            time.sleep(_POLL_SECONDS)

    def _run(self, module: str, *arguments: str) -> bool:
        """Run a part of swarmd without the unit's variables, if this process may."""
        return not os.getuid() and not subprocess.call(  # noqa: S603
            [sys.executable, "-EPm", module, *arguments],
            env={"PATH": os.defpath, "SWARMD_STATE_DIR": self._state_dir},
            preexec_fn=lambda: signal.pthread_sigmask(signal.SIG_UNBLOCK, _SIGNALS),
        )

    def _receive(self, seconds: float) -> int | None:
        info = signal.sigtimedwait(_SIGNALS, seconds)
        if info and info.si_signo in _STOP_SIGNALS:
            raise _StopRequestedError
        return info.si_signo if info else None

    def _wait(self, condition: Callable[[], object], seconds: float) -> bool:
        """Return whether the condition has become true in time."""
        deadline, extend_at = time.monotonic() + seconds, 0.0
        while not condition():
            if (now := time.monotonic()) > deadline:
                return False
            if now > extend_at:
                extend_at = now + 1
                extend_timeout()
            self._receive(_POLL_SECONDS)
        return True

    def _fail(self, reason: str) -> NoReturn:
        """Exit without a retry, because each start of the unit would also start swarmd."""
        _say(message := f"stack {self._stack}: {reason}; see `swarmd status`")
        notify(STATUS=message)
        sys.exit(ExitStatus.CANNOT_BOOT)


def _say(text: str) -> None:
    sys.stderr.write(f"{text}\n")


def _main(action: str, gate: str, state_dir: str, stack: str) -> None:
    holder = Holder(gate, state_dir, stack)
    try:
        (holder.hold if action == "hold" else holder.reload)()
    except OSError as error:
        _say(
            f"cannot write to {gate}: {error.strerror}. After a change to the unit's user or"
            " sandbox, run `swarmd deploy` on its supervisord.conf"
        )
        sys.exit(ExitStatus.CANNOT_BOOT)


if __name__ == "__main__":
    _main(*sys.argv[1:])
