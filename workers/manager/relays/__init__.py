"""Services that pass on logs, calls and store events between clients and nodes."""
