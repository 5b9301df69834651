"""The scheduler, which assigns pending tasks to nodes.

It maintains an in-memory model of the nodes from store events. Tasks with the same service and spec
version are scheduled as a group: the nodes are filtered once, and the tasks are spread over the
eligible nodes within their capacity. Tasks with cluster volumes are placed one at a time.

Decisions are committed in batches, and each is revalidated against the store. A task that does not
fit stays in the backlog, with the reason in its status, until a node changes or a task exits. The
Explain API runs the same filters to report why a task is pending.
"""
