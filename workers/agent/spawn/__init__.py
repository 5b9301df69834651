"""The setup of a host process between fork and exec, and the zygote that forks it.

The zygote imports this package and must start quickly, so it must use only small parts of the
standard library: no dataclasses, json or pathlib.
"""
