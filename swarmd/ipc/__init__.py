"""The protocol between the parent process and its subprocesses: one JSON object per line.

`Up` messages go to the parent through the inherited descriptor in SWARMD_STATUS_FD. `Down` messages
go to the subprocess's standard input. The node's options and unlock key are sent this way, so that
they never appear on a command line or on disk.

A subprocess stops if its standard input is closed, because that means the parent has exited. The
parent ignores end of file and waits for the process instead.

After an in-place upgrade, subprocesses may run under a parent of another version until the node
restarts. Each side therefore ignores unknown messages and fields, and uses defaults for missing
fields. A subprocess that cannot start under such a parent reports that a restart may help.
"""
