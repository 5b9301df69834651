"""Reach a manager on another host through the system's `ssh`.

    command ── private Unix socket ──▶ Relay ── ssh ──▶ swarmctl dial-stdio ──▶ manager's socket

SSH authenticates the user and encrypts the traffic. The manager identifies the Unix user that
`swarmctl dial-stdio` runs as.
"""
