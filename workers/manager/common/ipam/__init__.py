"""IP address management: driver selection, subnets and addresses for overlay networks."""
