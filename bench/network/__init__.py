"""Benchmarks of the traffic to tasks."""
