"""Tests on Debian 12 guests with systemd and cgroup v2. Run them with `deploy/test-vm`."""
