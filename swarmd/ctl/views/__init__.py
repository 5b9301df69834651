"""Fetch states, tasks and events from a manager, and present them for several commands."""
