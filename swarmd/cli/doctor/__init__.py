"""`swarmd doctor`: check that this host can run a node, and print a fix for each problem."""
