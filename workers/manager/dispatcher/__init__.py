"""The dispatcher, which is the leader's API for agents.

An agent calls Session, which marks its node READY and returns a session ID. It then sends periodic
heartbeats; any other call in the session also counts as one. Assignments streams the node's tasks,
first as a complete set and then incrementally. The agent reports task states with UpdateTaskStatus.

A node that misses its heartbeat deadline is marked DOWN and its streams are closed. Sessions do not
survive a leader change: every node is UNKNOWN until it reconnects or its deadline passes.

`host_probes` shortens the deadline of a dead host, `mass_failure` pauses rescheduling if many nodes
are lost at once, and `leases` keeps the tasks of at-most-one services from overlapping.
"""
