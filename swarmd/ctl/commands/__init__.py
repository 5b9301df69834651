"""The swarmctl commands, with one module or package for each kind of object."""
