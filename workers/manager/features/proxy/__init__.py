"""The leader's side of the HTTPS proxy: its settings, the sites of each node, and certificates."""
