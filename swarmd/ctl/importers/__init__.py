"""Convert supervisord, systemd and cron configuration to a Compose file.

    sources.py           decoding of input files; locations and errors
    directives.py        tracks which directives were converted and reports all others
    owners.py            the user that a program runs as if its file names none
    placeholders.py      values that are filled in at deployment or when a task starts
    draft.py             the generated Compose file and its warnings

    crontab.py           crontab entries to scheduled jobs
    supervisor_file.py   reads supervisord.conf with Supervisor's own parser
    supervisor.py        programs to services
    systemd_syntax.py    unit file syntax: lines, quoting, time spans and sizes
    systemd_file.py      finds units and their drop-ins; expands specifiers
    systemd.py           units to services: type, restart policy and dependencies
    systemd_process.py   user, privileges, environment and limits
    systemd_command.py   Exec*= lines and conditions to one command
    systemd_calendar.py  timers to schedules

A converter consumes each directive that it translates. Any directive left over becomes a warning
with its file and line, so a setting that this package does not know cannot be dropped silently.
"""
