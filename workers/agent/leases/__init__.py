"""The node's side of `swarmd.node-loss=at-most-one`.

`holder` obtains a lease from the leader before a task starts, and renews it. `guard_client` writes
each deadline to a file. `guard` is a separate process that reads these files and stops a task whose
lease runs out, so that the guarantee does not depend on a working agent.
"""
