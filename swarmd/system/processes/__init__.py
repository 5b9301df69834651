"""Process settings, and what /proc and cgroups report about processes."""
