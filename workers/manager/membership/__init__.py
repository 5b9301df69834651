"""This manager's place in the cluster: startup, quorum, leadership, certificates and keys."""
