"""Stored operations that change or remove programs, or rotate a secret, and decide the outcome.

A deployment changes service specs, and the orchestrators replace the tasks as for any other change.
The stored Deployment is also the lock on its stack, so the lock ends exactly when it does.

    server.py           starts and cancels deployments
    requests.py         orders the waiting deployments and rollbacks of a stack
    phases.py           orders the changes of a deployment
    build_tasks.py      builds its releases first
    pruning.py          takes the services that it removes out of use
    plans.py            decides which services a new deployment changes
    rollbacks.py        does so for the rollback of a stack
    restored_paths.py   refuses one whose files have been deleted
    operations.py       does so for a stop, start or restart
    removals.py         does so for a removal
    service_changes.py  records the changes that a `service` command has made
    changes.py          makes the planned changes
    replicas.py         does so for a single replica
    statuses.py         evaluates the progress of each service
    excuses.py          sets aside what was already down
    tracking.py         decides from these statuses whether to wait, continue or end
    outcomes.py         ends a deployment, or starts its rollback
    runner.py           applies these decisions on the leader
"""
