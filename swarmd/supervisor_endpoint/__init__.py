"""The server of Supervisor's API for one stack.

It is Supervisor's own event loop, HTTP server, XML-RPC interface and listener pools. Only the
programs are replaced, by views of the stack's replicas.

    main.py       starts the process
    confinement.py  applies the unit's protections to it, and to the event listeners
    daemon.py     the loop, and `reread`, `add` and `remove`
    lifecycle.py  the stop and the start, for signals, the unit, `shutdown` and `reload`
    starts.py     applies the files for a start
    groups.py     the groups of the stack's services
    interface.py  the XML-RPC methods that differ from Supervisor's
    limits.py     the limits on requests and connections
    callers.py    the command with which a program stops itself
    process.py    one replica as a Supervisor process, and its events
    states.py     the Supervisor state of a replica
    cluster.py    follows the stack and calls the manager, in a second thread
"""
