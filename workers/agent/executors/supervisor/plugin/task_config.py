"""A task's settings in the form that Supervisor expects."""

import contextlib
import os
import shlex
from typing import Any, Final

from supervisor.options import ProcessConfig

from workers.agent.executors.supervisor.messages import ProgramSettings

PRIORITY: Final = 999  # supervisor's default


class TaskOptions:
    """A proxy for supervisord's options with a replaceable `fork`."""

    def __init__(self, options: Any) -> None:
        self._options = options

    def __getattr__(self, name: str) -> Any:
        return getattr(self._options, name)

    def warn(self, message: str) -> None:
        self._options.logger.warn(message)  # noqa: G010 - Supervisor's logger

    def kill(self, pid: int, signum: int) -> None:
        """Send a signal, or log that it is not permitted.

        It also reaches a child that has not created its process group yet. After an exception,
        Supervisor would change the process's state to UNKNOWN.
        """
        try:
            try:
                os.kill(pid, signum)
            except ProcessLookupError:
                with contextlib.suppress(ProcessLookupError):
                    os.kill(abs(pid), signum)
        except PermissionError as error:
            self.warn(f"cannot send signal {signum} to {abs(pid)}: {error.strerror}")


class TaskConfig(ProcessConfig):  # type: ignore[misc]
    """A task's settings as a Supervisor process configuration."""

    def __init__(self, options: Any, settings: ProgramSettings) -> None:
        streams: dict[str, Any] = {}
        for stream, path in (("stdout", settings.stdout), ("stderr", settings.stderr)):
            streams |= {
                f"{stream}_logfile": path or None,
                f"{stream}_logfile_maxbytes": settings.log_bytes,
                f"{stream}_logfile_backups": settings.log_backups,
                f"{stream}_capture_maxbytes": 0,
                f"{stream}_events_enabled": False,
                f"{stream}_syslog": False,
            }
        super().__init__(
            TaskOptions(options),
            name=settings.name,
            command=shlex.join(settings.argv),
            uid=None,
            directory=settings.directory,
            umask=None,
            priority=PRIORITY,
            autostart=False,
            autorestart=False,
            startsecs=0,
            startretries=0,
            stopsignal=settings.stop_signal,
            stopwaitsecs=settings.grace_seconds,
            stopasgroup=settings.stop_as_group,
            killasgroup=True,
            exitcodes=settings.exit_codes,
            redirect_stderr=False,
            **streams,
        )

    def make_dispatchers(self, process: Any) -> Any:
        return process.make_dispatchers()
