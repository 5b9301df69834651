"""The inventory of data directories, and their moves between nodes."""
