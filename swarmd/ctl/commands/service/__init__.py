"""Commands that create, update and monitor services."""
