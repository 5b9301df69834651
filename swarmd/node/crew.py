"""The name of `swarmd.node.worker_group` before 0.3.0."""

from swarmd.node.worker_group import WorkerGroup

Crew = WorkerGroup
