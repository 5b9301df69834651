"""Stored operations that deploy, roll back, stop or start a stack, or rotate a secret.

A deployment changes service specs, and the orchestrators replace the tasks as for any other change.
The stored Deployment is also the lock on its stack, so the lock ends exactly when it does.

    server.py       starts and cancels deployments
    plans.py        decides which services a new deployment changes
    changes.py      makes these changes
    statuses.py     evaluates the progress of each service
    tracking.py     decides from these statuses whether to wait, continue or end
    outcomes.py     ends a deployment, or starts its rollback
    runner.py       applies these decisions on the leader
"""
