"""The subprocesses of a node. Each subpackage is a program that the parent starts.

    workers.manager   the control API, dispatcher, CA, orchestrators and store
    workers.etcd      an etcd member, if the cluster has multiple managers
    workers.agent     the session with a manager, and this node's tasks
    workers.web       the Docker Engine API and the dashboard, started on demand
    workers.names     the DNS server for overlay networks

`swarmd chaos` starts workers.simulation, which runs a cluster in one process on a virtual clock.
The manager and the agent never import each other; they communicate only through gRPC.
"""
