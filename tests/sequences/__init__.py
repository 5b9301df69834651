"""Sequences of real commands and faults on a real node. See docs/development/testing.md."""
