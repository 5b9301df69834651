"""Small gRPC services that do not need a package of their own."""
