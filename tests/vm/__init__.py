"""Acceptance test on a Debian 12 guest with systemd and cgroup v2. Run it with `deploy/test-vm`."""
