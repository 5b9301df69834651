"""Tests of the release files in new Debian systems. Run them with `deploy/test-packages`."""
