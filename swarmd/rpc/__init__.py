"""How gRPC is served and dialled here; and the path of one call.

    client ──▶ server: the remote port and the control socket
                 ports         accepts connections, and closes those that may not stay
                 tls_session   handshake ('verify a certificate if given'), then plain bytes
                 http2         frames to streams
                 calls         a task for each stream: messages, deadline; headers: what gRPC's say
                 handlers      one for each method of every service
                   authorize   may this caller call this method? by the option in the protos
                   open_calls  those of a node that is removed meanwhile end at once
                   forward     a manager that follows passes it on to the leader
                   limits      an answer that its client could not take is refused
                   errors      what a handler raises becomes a status with its sentence
                     the servicer's own method

grpcio makes every outgoing call, but does not serve. It can require a client's certificate or
ignore it, where SwarmKit's clients need 'verify if given'; and an empty call costs it more than a
whole heartbeat costs Go's manager. Here a heartbeat is one read, one task and one write.

    sockets    bind the two kinds of port, or say why not
    room       connection limits that follow from the file descriptor limit
    budgets    connections, calls and bytes per client and per role; token_bucket: rates
    ration     anonymous and very busy clients share a part of the event loop's time
    wakeups    every event of grpcio that is there, in one turn of a busy loop
    channel    dial a manager; channel_options: sizes, keepalive, reconnects
    control_socket
               dial the one on this host, or say why that cannot be
    lists      lists of any size, asked for with patience
    unix_http  HTTP to a unix socket, such as the Engine API's
    tunnel     dial it by TLS of our own, where the manager's does not offer HTTP/2
    hand_over  another manager's etcd comes in: past this process, to the etcd worker
"""

import os

# Read once, when grpcio starts. Its C core tells each failed handshake on stderr, past our log;
# Users who want that set the variable.
os.environ.setdefault("GRPC_VERBOSITY", "NONE")
