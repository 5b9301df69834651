"""The server's side of HTTP/2 (RFC 9113), as far as gRPC uses it: no push, no priorities.

    frames       the bytes of a frame, and the protocol's numbers (pure)
    stream       one request and its response, as a handler reads and writes them
    validation   detects malformed request headers (pure)
    connection   frames to streams and back: settings, flow control, limits

Nothing here knows of sockets, TLS or gRPC. Why no library does this: docs/development/dependencies.md.
"""
