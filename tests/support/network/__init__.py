"""Hosts in network namespaces, and the traffic between them."""
