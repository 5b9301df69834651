"""The agent, which runs the tasks assigned to this node.

The agent maintains a session with a manager, applies the assignments it receives, drives each task
through an executor, and reports status changes. It also renews the node's certificate and sets up
the volumes and networks that tasks use.

Tasks do not depend on a session: if no manager is reachable, the agent works from its task
database. They also keep running if the agent exits, and the next agent process adopts them.
"""
