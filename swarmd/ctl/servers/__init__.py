"""Add, upgrade and reboot the hosts of a cluster through SSH."""
