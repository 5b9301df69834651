"""Fault tests that share one cluster of three managers.

The files run in alphabetical order. Each test must leave three healthy managers behind, except for
test_total_loss, which runs last and destroys the cluster.
"""
