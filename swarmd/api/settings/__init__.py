"""The options that swarmd adds to services and clusters, and the releases that support them."""
