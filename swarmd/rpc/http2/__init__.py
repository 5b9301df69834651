"""The server side of HTTP/2 (RFC 9113), without push or priorities, which gRPC does not use.

This package performs no I/O and is independent of TLS and gRPC.
"""
