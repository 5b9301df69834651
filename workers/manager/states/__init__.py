"""Read, serve and record the states of services. See `swarmd.api.replicas`."""
