"""The revision history of services and stacks.

Whoever changes a service's spec records the change in the same transaction. Creating a service
records nothing: its first revision is derived from the service until that changes.
"""

from workers.manager.common.history.migrations import record_removal
from workers.manager.common.history.recording import record_creation, record_update
from workers.manager.common.history.retention import retained_specs

__all__ = ["record_creation", "record_removal", "record_update", "retained_specs"]
