"""The agent's data for `swarmd status`."""
