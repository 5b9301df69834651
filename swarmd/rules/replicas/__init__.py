"""The answers about a replica: its state, its release and what it owns."""
