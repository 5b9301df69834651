"""The DNS server for service discovery, which runs on every node that has overlay networks.

nftables redirects port 53 of the node's overlay addresses to this server. It answers queries for
services and tasks, and forwards all others to the host's DNS servers.

The server is a separate process, so it keeps working while the agent restarts, and a crash affects
nothing else. It reads the routing view that the agent saves, and the DNS scope of each task
(`swarmd.state.dns_clients`).
"""
