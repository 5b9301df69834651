"""Notice when a process may have lost its task's cgroup and mark.

In a task that does not run as root, `sudo -i` moves itself to the cgroup of a login session, and
before Debian 13 it also resets its limits. Only its parent then connects it with its task, so it
must be found before that parent exits.
"""

import os
from collections.abc import Callable
from typing import Final

from swarmd.system.libc import LIBC
from workers.agent.executors.supervisor.plugin.dispatchers import Dispatchers

_SESSIONS: Final = b"/run/systemd/sessions"  # logind writes a file here before PAM continues.
_IN_MOVED_TO: Final = 0x80
_READ_BYTES: Final = 1 << 16


class Logins:
    """A dispatcher that calls `on_login` whenever logind has created or changed a session."""

    def __init__(self, dispatchers: Dispatchers, on_login: Callable[[], None]) -> None:
        self._on_login = on_login
        self._inotify = LIBC.inotify_init1(os.O_NONBLOCK | os.O_CLOEXEC)
        if LIBC.inotify_add_watch(self._inotify, _SESSIONS, _IN_MOVED_TO) < 0:
            self.close()
        else:
            dispatchers.add({self._inotify: self})

    def close(self) -> None:
        if self._inotify >= 0:
            os.close(self._inotify)
            self._inotify = -1

    def readable(self) -> bool:
        return True

    def handle_read_event(self) -> None:
        os.read(self._inotify, _READ_BYTES)
        self._on_login()

    def handle_error(self) -> None:
        """Continue. A stop looks for the processes again."""
