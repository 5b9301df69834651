"""Replication across several managers: membership, leader routing and etcd maintenance.

A single manager keeps its store in SQLite. When a second manager joins, the store is migrated to a
one-member etcd cluster, which then grows by one member per manager. The rest of the manager uses
`modes.ManagerMode` and does not depend on which of the two is in use.
"""
