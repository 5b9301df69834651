"""Service discovery data for the nodes that run DNS and the routing mesh.

Every manager serves this data from its own copy of the store. Each update is built once and shared
by all subscribers, so starting 10,000 tasks costs little more with 100 nodes than with one.
"""
