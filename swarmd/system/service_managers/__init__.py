"""Interfaces to systemd and supervisord."""
