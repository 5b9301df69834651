"""The supervisord plugin that runs host processes as programs.

This code runs in supervisord's loop, so it must not block or import gRPC or protobuf. File work
goes to a `WorkQueue`.
"""

from typing import Any


def make_interface(supervisord: Any, **options: str) -> object:
    """Create the RPC interface. Installed supervisord configurations refer to this function."""
    # The agent and the health check runner import this package too, and do not need Supervisor.
    from workers.agent.executors.supervisor.plugin import interface  # noqa: PLC0415

    return interface.make_interface(supervisord, **options)
