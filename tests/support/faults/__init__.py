"""Ways to damage files, and to make a host's disks, memory or clock fail."""
