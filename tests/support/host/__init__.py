"""The test process's own environment: its isolation, ports, cgroups and time."""
