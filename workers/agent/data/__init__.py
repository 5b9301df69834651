"""The data directories of this node, their reports and their transfers."""
