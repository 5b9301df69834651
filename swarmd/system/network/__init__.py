"""The host's sockets, routes and name servers, and plain network I/O."""
