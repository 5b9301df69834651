"""A record of the decisions made about tasks, services and nodes, shown by `swarmctl explain`.

Components do not write to the journal. It watches the store and infers each decision and its reason
from the changes in one transaction. For example, stopping a task and creating another in the same
slot is a restart.

Each decision becomes a note, identical notes are merged into an entry, and entries are stored in
pages that belong to a service or node. An entry is durable about 0.1 seconds after the decision.
"""
