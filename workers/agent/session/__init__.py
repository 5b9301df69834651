"""Communication with managers: connections, assignments, status reports and logs."""
