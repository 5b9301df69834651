"""Benchmarks of the managers: their store, scheduling, failover and scale."""
