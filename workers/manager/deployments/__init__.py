"""Stored operations that change or remove programs, or rotate a secret, and decide the outcome.

A deployment changes service specs, and the orchestrators replace the tasks as for any other change.
The stored Deployment is also the lock on its stack, so the lock ends exactly when it does.

A request begins in `server`. `requests` orders the waiting ones, `locks` makes a new deployment
wait, and `plans` stores it, with the services that one of these modules selects:

    deploys.py          for the files of a stack, in the order of `phases`
    rollbacks.py        for a rollback
    rotations.py        for a new version of a secret or config
    operations.py       for a stop, start or restart
    removals.py         for a removal
    service_changes.py  for the changes that a `service` command has made

`runner` then takes it to its end on the leader:

    steps.py            makes the planned changes; `staging` holds the specs until then
    statuses.py         evaluates the progress of each service
    excuses.py          sets aside what was already down
    tracking.py         decides from these statuses whether to wait, continue or end
    outcomes.py         ends a deployment, or starts its rollback
"""
