"""The manager's metrics and debug pages, and the detection of clock jumps."""
