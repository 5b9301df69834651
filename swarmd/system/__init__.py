"""Thin wrappers around the operating system. They use no third-party library and no API object."""
