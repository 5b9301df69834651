"""SwarmKit's node daemon, implemented as a supervisor-style process manager.

The public API is listed in docs/reference/python-api.md. `Node` and `NodeConfig` embed a node in
another program, and `swarmd.api` has SwarmKit's messages.

The subpackages form layers that only import downwards (docs/development/architecture.md). The
modules directly in this package are the lowest layer and never import gRPC.
"""

TYPE_CHECKING = False  # importing typing would delay the Ctrl+C handling in __main__
if TYPE_CHECKING:
    from swarmd.config import NodeConfig
    from swarmd.node.node import Node

__all__ = ["Node", "NodeConfig", "__version__"]

__version__ = "0.9.0"

_PUBLIC = {"Node": "swarmd.node.node", "NodeConfig": "swarmd.config"}


def __getattr__(name: str) -> object:
    """Import the public classes lazily, so that other commands start quickly."""
    if name not in _PUBLIC:
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    from importlib import import_module  # noqa: PLC0415

    value: object = getattr(import_module(_PUBLIC[name]), name)
    return value
