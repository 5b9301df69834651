"""Benchmarks of single commands and requests."""
