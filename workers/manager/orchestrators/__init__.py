"""Reconciliation loops that create, restart, update and remove the tasks of services.

Each loop watches the store and handles either one service mode (replicated, global or job) or one
concern of all modes, such as restarts or rolling updates. `Orchestrator` runs them on the leader.
The decision logic is kept in modules without I/O, such as `update_plan` and `restart_policy`.

All progress is recorded in the store, partly in task labels (`swarmd.update`, `swarmd.restart.*`),
so a new leader can take over between any two commits.
"""
