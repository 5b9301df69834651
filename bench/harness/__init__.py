"""Nodes, load and reporting that the benchmarks share."""
