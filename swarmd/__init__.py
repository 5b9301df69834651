"""swarmd: SwarmKit's node daemon, as a supervisor-style process manager.

The rooms, from the top down; imports only point down:

    cli, ctl       the commands: swarmd, swarmctl
    node           the life of one node: the parent process
    supervision    one worker process, kept in its wanted state
    csi            the way to storage plugins
    rpc            gRPC served and dialled: ports, HTTP/2, authorization
    store          objects, transactions, watch, backends
    ipc            the words that parent and worker exchange over pipes
    security       certificates, keys, join tokens
    docker_json    Docker's JSON, and the objects of the wire
    api            the objects of the wire, and pure questions about them

The files beside this one are the base: the standard library only, and never grpc.

Public are `Node` and `NodeConfig`, which run a node inside another program (docs/reference/python-api.md), and
the messages and questions of `swarmd.api`. All else may move.
"""

TYPE_CHECKING = False  # not typing's: its import delays our handling of Ctrl+C
if TYPE_CHECKING:
    from swarmd.config import NodeConfig
    from swarmd.node.node import Node

__all__ = ["Node", "NodeConfig", "__version__"]

__version__ = "0.3.0"

_PUBLIC = {"Node": "swarmd.node.node", "NodeConfig": "swarmd.config"}


def __getattr__(name: str) -> object:
    """Load them when they are asked for: no command pays for what it does not use."""
    if name not in _PUBLIC:
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    from importlib import import_module  # noqa: PLC0415

    found: object = getattr(import_module(_PUBLIC[name]), name)
    return found
