"""Tests of the release files in new Debian systems. pytest runs them only by file name."""
