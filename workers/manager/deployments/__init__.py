"""Stored operations that deploy, roll back, stop, start or restart programs, or rotate a secret.

A deployment changes service specs, and the orchestrators replace the tasks as for any other change.
The stored Deployment is also the lock on its stack, so the lock ends exactly when it does.

    server.py       starts and cancels deployments
    plans.py        decides which services a new deployment changes
    operations.py   does so for a stop, start or restart
    changes.py      makes these changes
    replicas.py     does so for a single replica
    statuses.py     evaluates the progress of each service
    tracking.py     decides from these statuses whether to wait, continue or end
    outcomes.py     ends a deployment, or starts its rollback
    runner.py       applies these decisions on the leader
"""
