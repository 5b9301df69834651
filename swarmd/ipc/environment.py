"""The environment variables that pass descriptors and timeouts to a subprocess."""

from typing import Final

PREFIX: Final = "SWARMD_"
STATUS_FD: Final = "SWARMD_STATUS_FD"
"""The pipe for messages to the parent."""

LOCK_FD: Final = "SWARMD_LOCK_FD"
"""The state directory lock. No other node can start while a subprocess has it open."""

ALIVE_SECONDS: Final = "SWARMD_ALIVE_SECONDS"
"""The heartbeat interval."""

ORPHAN_SECONDS: Final = "SWARMD_ORPHAN_SECONDS"
"""The time that a subprocess may take to stop after its parent has exited."""

WATCHED_PARENT: Final = "SWARMD_WATCHED_PARENT"
"""The parent's PID and the seconds after which a subprocess kills it if it hangs, or 0."""

TEMPLATE_FD: Final = "SWARMD_TEMPLATE_FD"
"""The socket on which the template process receives requests."""

LISTENERS: Final = "SWARMD_LISTENERS"
"""Space-separated descriptors of the listening sockets inherited from the parent."""

USER_LISTENERS: Final = "SWARMD_USER_LISTENERS"
"""The same for user sockets."""
