"""The DNS server for service discovery, which runs on every node that has overlay networks.

nftables redirects port 53 of the node's overlay addresses to this server. It answers queries for
services and tasks, and forwards all others to the host's DNS servers.

If a task uses it, the server is a separate process, so it keeps working while the agent restarts.
Otherwise it runs in the agent. It reads the routing view that the agent saves, and the DNS scope of
each task (`swarmd.state.dns_clients`).
"""
