"""Garbage collection of old tasks, unused secret and config versions, and freed memory."""
