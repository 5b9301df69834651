"""Node networking: overlay networks, the routing mesh and service discovery.

The agent only configures the kernel and never forwards packets itself, so traffic keeps flowing
while the agent is down. A restarted agent inspects the existing configuration and applies the
difference.

Devices are configured with `ip` rather than a netlink library. An inspection takes about 10 ms, and
the agent does not need the extra memory.
"""
