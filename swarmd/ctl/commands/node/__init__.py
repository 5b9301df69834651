"""Commands that list, update and check the nodes of the cluster."""
