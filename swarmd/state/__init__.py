"""The layout of the state directory, and the files that a node's processes share."""
