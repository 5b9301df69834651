"""The controller side of CSI cluster volumes: creating, publishing and deleting them.

Users set a volume's spec, availability and `pending_delete`, and the scheduler sets `task.volumes`.
This package maintains `publish_status`, the state of the volume on each node:

        PENDING_PUBLISH ─ ControllerPublish ─▶ PUBLISHED
              ▲                                    │ no task needs it any more
        a task needs it                            ▼
              │                         PENDING_NODE_UNPUBLISH
              │                                    │ the node released it (dispatcher)
              │                                    ▼
           (none) ◀─ ControllerUnpublish ─ PENDING_UNPUBLISH

The leader makes one plugin call at a time per volume and retries failures indefinitely. All state
is in the store and every call is idempotent, so a new leader resumes where the last one stopped.
"""
