"""Select, order and print the logs of tasks, for all log commands."""
