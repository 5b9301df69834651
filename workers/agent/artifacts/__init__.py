"""A node's cache of artifacts: the verified archives, and the releases unpacked from them."""
