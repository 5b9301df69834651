"""Import of a SwarmKit or Docker Swarm cluster, used by `swarmd import`.

    stopped manager's directory ──────┐
                                      ├─▶ SourceCluster ─▶ adapt ─▶ new state directory
    running manager's control socket ─┘

The source is never modified. Anything that cannot be imported unchanged is reported to the user as
an `ImportNote`.
"""
