"""Libraries of optional features, shared by commands and subprocesses. They use no store."""
