"""Certificates, keys, join tokens and encryption at rest.

The first manager creates the root CA when it first starts. The CA key is stored in the cluster
object, and the CA certificate in each node's `swarm-root-ca.crt`. The CA issues one certificate per
node, with the node ID as CN, the role as OU and the cluster ID as O. A node stores its certificate
in `swarm-node.crt` and its key in `swarm-node.key`. A node without a certificate authenticates with
a join token, which also pins the root CA by its digest.

A manager encrypts its store with a data key, which is kept in the PEM headers of its key file. With
autolock, the key file is itself encrypted with the cluster's unlock key, which cannot be recovered
from the disks of a stopped cluster.

This package makes no network connections, except to an external CA.
"""
