"""swarmctl, the command-line client for the cluster.

Commands call a manager's gRPC APIs over its control socket. Their names, flags and aliases are
compatible with SwarmKit's swarmctl and with `docker service`, `docker node`, `docker secret`,
`docker config` and `docker volume`. Command modules are imported on demand to keep startup fast.
"""
