"""Text that commands, the dashboard and the manager show to users."""
