"""Parsers and checks for what a task runs, and for the commands and logs of a running task."""
