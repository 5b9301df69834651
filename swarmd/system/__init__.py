"""Thin wrappers around the operating system. The standard library is the only dependency."""
