"""A deterministic simulation of a cluster in one process, run by `swarmd chaos`.

The manager components, store, control API and dispatcher are real, as are the agents' sessions and
task managers. Time, the network, disks and processes are simulated. A seed determines task
behaviour, user actions and faults, so every run can be replayed.

A `Scenario` injects faults while a `Checker` verifies the invariants at every commit. It then stops
the faults and waits for the cluster to converge.

This package imports both the agent and the manager. Neither may import it, or each other.
"""
