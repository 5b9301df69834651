"""The `swarmd` command line, which runs and manages the node on this host.

`swarmd run` is the node's parent process. The other commands control it through supervisord,
systemd and signals, and read its status from the state directory. They are imported on demand to
keep the parent small.
"""
