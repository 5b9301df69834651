"""What the agent reports about its node: the data of `swarmd status`, disk warnings and metrics."""
