"""The relay for calls from clients to operations on the nodes."""
