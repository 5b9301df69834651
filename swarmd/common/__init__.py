"""Helpers for time, retries, concurrency, logging and text, which know nothing about a cluster."""
