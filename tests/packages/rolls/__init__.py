"""`swarmctl node roll` on Debian 13 servers. Each file's tests run in order on one cluster."""
