"""Overlay networks between swarmd nodes.

Each network that is in use on this host has two devices, named after its VXLAN ID. The bridge (such
as sw4097) has the addresses of the node and its host processes, and containers attach to it. The
VXLAN device (vx4097) connects the bridge to the other nodes on the network. Encrypted networks send
their VXLAN traffic only through a shared WireGuard device. A VXLAN device supports only one address
family, so a second one (vx4097-6) is added if any node on the network uses IPv6.

The `driver` loop compares the `desired` state with the `observed` state and applies the resulting
`plan`.
"""
