"""The kernel features that confine a host process: namespaces, mounts and Landlock."""
