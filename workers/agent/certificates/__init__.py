"""Enrollment and renewal of the node's TLS certificate."""
