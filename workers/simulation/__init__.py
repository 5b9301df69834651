"""A deterministic simulation of a cluster in one process, run by `swarmd chaos`.

The manager components, store and APIs are real, as is each agent's `Runtime`. Time, the network,
disks, threads, supervisord and the kernel are simulated. A seed determines task behaviour, user
actions and faults, so every run can be replayed.

A `Scenario` injects faults while a `Checker` verifies the invariants at every commit, and a
`Monitor` examines the hosts. It then stops the faults and waits for the cluster to converge.

This package imports both the agent and the manager. Neither may import it, or each other.
"""
