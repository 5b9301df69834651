"""Packet filtering that isolates overlay networks from each other and from the host's networks.

Overlay bridges are in the host's network namespace, so the kernel would otherwise route between
them. Host processes share that namespace too, and are identified by the cgroup of their sockets.
"""
