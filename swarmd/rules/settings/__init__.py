"""The options that swarmd adds to services and clusters."""
