"""The fault matrix: each fault of a host, crossed with each event in the life of a program."""
