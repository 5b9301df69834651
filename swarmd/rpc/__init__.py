"""The manager's gRPC server, and helpers for gRPC clients.

An incoming call passes through these layers:

    Acceptor     accepts connections on the remote port and the control socket
    TlsSession   performs the TLS handshake and verifies the client certificate, if there is one
    Connection   turns HTTP/2 frames into streams
    Calls        runs a task for each stream, decodes messages and enforces the deadline
    Handlers     authorizes the call, then runs the servicer or forwards the call to the leader

grpcio makes all outgoing calls, but is not used as a server. It can only require or ignore client
certificates, whereas SwarmKit's clients need them to be optional but verified. It also spends more
on an empty call than SwarmKit does on a whole heartbeat. In this server, a heartbeat costs one
read, one task and one write.
"""

import os

# grpcio's C core prints every failed handshake to stderr, bypassing our logging. It reads this
# variable once, at start-up.
os.environ.setdefault("GRPC_VERBOSITY", "NONE")
