"""The etcd subprocess, which runs one etcd member and tunnels its peer traffic.

    etcd ──▶ socket <peer ID>:0 ──▶ tunnel ══ TLS to the peer's remote port ══▶ peer's manager
                                                                                   │ descriptor
    peer's etcd ◀── socket <peer ID>:0 ◀── peer listener ◀─────────────────────────┘

etcd sees its peers as Unix sockets in its working directory, named after their node IDs. Its
membership therefore contains no network addresses, and an address change only affects quorum.json.

Traffic between hosts uses mutual TLS with the cluster's certificates and shares the remote API
port. The manager process hands each peer connection over to this process, so a manager crash does
not interrupt etcd.
"""
