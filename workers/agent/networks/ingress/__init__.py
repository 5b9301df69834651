"""The routing mesh, which opens every published port on this node wherever its tasks run.

Connections are forwarded by nftables rules. The agent is not on the data path, so existing and new
connections keep working while it is down. Start with `mesh` for the control loop and `ruleset` for
the packet flow.
"""
