"""Cluster health information that is not part of the objects in the store.

Heartbeats report each node's resource usage and certificate expiry, and the leader's health checks
measure the replication lag of the other managers. Both are kept only in memory. The time of the
last backup is stored, so that it survives a leader change.

The dashboard, swarmctl and `swarmd status` all use this service and therefore agree.
"""
