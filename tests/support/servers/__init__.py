"""Real programs and small servers that a node works with."""
