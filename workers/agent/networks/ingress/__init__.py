"""Load balancing for published ports (the routing mesh) and for the virtual IPs of services.

Connections are forwarded by nftables rules. The agent is not on the data path, so existing and new
connections keep working while it is down. Start with `mesh` for the control loop and `ruleset` for
the packet flow. For virtual IPs, these are `balancer` and `virtual_ips`. Only IPv6 clients pass
through the agent; see `ipv6_proxy`.
"""
