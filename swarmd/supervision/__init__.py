"""Start, monitor and restart the subprocesses of a node.

All subprocesses except the web server are forked from a template process that has already imported
their modules. Without a template they are executed normally. gRPC cannot be forked once it is in
use, so the template only imports it.

Each subprocess leads its own session, so Ctrl+C in a terminal reaches only the parent. Signals go
to the subprocess and not to its process group, because its children may need to outlive it.
"""
