"""Stacks whose file is a supervisord.conf.

Each program becomes a service. One more service, the endpoint, serves Supervisor's API and runs the
event listeners. Because it is an ordinary service, the node itself loads nothing from this package.

    detection.py    recognizes such a file
    deploy.py       `swarmd deploy supervisord.conf`
    plan.py         decides what to deploy, and checks it
    settings.py     what the admin's deployment fixes for the endpoint
    source.py       reads the files, and converts them to services
    programs.py     the names and processes of a deployed program
    log_files.py    the paths of its logs
    checks.py       finds what would fail on this host, or exceed the old daemon's rights
    operations.py   the calls to the manager
    local_node.py   finds this host's node
    predecessor.py  finds, stops and starts the old supervisord
    unit.py         lets its systemd unit control the stack
    drop_in.py      the text of that unit's drop-in
    unit_settings.py  applies that unit's settings and variables to the programs
    unit_paths.py   lists the paths that the unit must allow
    unit_conversion.py  adds them to a converted Compose file
    leaving.py      gives the programs back when swarmd is removed
    move.py         replaces it, and goes back
    repair.py       restores a drop-in that was deleted
    detached.py     lets a move outlast its client

The server is in `swarmd.supervisor_endpoint`.
"""
