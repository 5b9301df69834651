"""Starting real nodes, and running commands against them."""
