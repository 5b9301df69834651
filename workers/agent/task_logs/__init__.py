"""Retain the logs of removed tasks, and read them together with those of existing tasks."""
