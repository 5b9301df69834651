"""A small HTTP/1.1 server built on h11, with streaming, hijacking and per-client limits."""
