"""Run a task's stop command. supervisord does that, because not every stop comes from the agent."""

import contextlib
import os
import signal
from collections.abc import Callable

from workers.agent.executors.supervisor.plugin.child import Child
from workers.agent.spawn.setup import Descriptors, fork_with_signals


class StopCommand:
    """The stop command of one task. Its output goes to the task's own pipes."""

    def __init__(self, on_exit: Callable[[int], None]) -> None:
        self._on_exit = on_exit
        self._outputs: list[int] = []
        self.pid = 0

    def add_output(self, descriptor: int) -> None:
        """Keep the write end of stdout, and then that of stderr, open."""
        self._outputs.append(os.dup(descriptor))

    def start(self, child: Child) -> None:
        """Fork the command, or raise OSError."""
        setup, (stdout, stderr) = child.setup(), self._outputs
        stdin = os.open(os.devnull, os.O_RDONLY)
        try:
            self.pid = fork_with_signals(setup.fork)
            if not self.pid:
                setup.run(Descriptors(stdin, stdout, stderr, errors=stderr))
        finally:
            os.close(stdin)

    def finish(self, _pid: int, status: int) -> None:
        """Report the exit code. supervisord calls this after reaping the command."""
        if self.pid:
            self.pid = 0
            self._on_exit(os.waitstatus_to_exitcode(status))

    def close(self) -> None:
        """Kill the command if it is running, and ignore its exit."""
        for target in (self.pid, -self.pid) if self.pid else ():
            with contextlib.suppress(ProcessLookupError, PermissionError):
                os.kill(target, signal.SIGKILL)
        self.pid = 0
        while self._outputs:
            os.close(self._outputs.pop())
