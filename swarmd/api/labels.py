"""The label keys that swarmd uses for service options and for state that outlives a leader."""

from typing import Final

STACK: Final = "com.docker.stack.namespace"
"""Docker's label on every object of a stack: the stack name."""

UPDATE: Final = "swarmd.update"
"""On a task: the spec version of the update that created it."""

RELOAD: Final = "swarmd.reload"
"""On a task: the time at which an update last gave it new secrets or configs."""

STOPPED: Final = "swarmd.stopped"
"""On a stopped service: the values that starting it restores."""

RESTART_ATTEMPT: Final = "swarmd.restart.attempt"
RESTART_FAILURES: Final = "swarmd.restart.failures"
RESTART_DELAY: Final = "swarmd.restart.delay"
"""On a replacement task: the attempt number, the number of early failures, and the delay."""

RESTART_HELD: Final = "swarmd.restart.held"
"""On a task: the extra seconds it waited for a circuit breaker or for its predecessor."""

FAILURE_HOOK: Final = "swarmd.aftermath"
"""Marks the task that runs a scheduled job's on-failure command."""

ONE_OFF: Final = "swarmd.one-off"
"""Task label: the ID of the service that a task of `swarmctl exec --one-off` is based on."""

PREVIOUS_NODE: Final = "swarmd.previous-node"
"""On a task: the node on which its replica last ran."""
SKIPPED_NODES: Final = "swarmd.skipped-nodes"
"""On a task: comma-separated IDs of the nodes that lack its executable, directory or user."""
SKIPPED: Final = "swarmd.skipped"
"""On a rejected task: another node is tried at once, and the rejection is not a failure."""
REPLACES: Final = "swarmd.replaces"
"""On a task: the ID of the task that keeps running until this one is prepared."""
MOVE: Final = "swarmd.move"
"""On a task: `restart` or `rebalance`, if it is to be replaced without a spec change."""
MOVE_TO: Final = "swarmd.move-to"
"""On such a task: the node that its replacement prefers."""
MOVE_ERROR: Final = "swarmd.move-error"
"""On a task: why its last move was cancelled."""
MOVED_FROM: Final = "swarmd.moved-from"
"""On a task: the ID of the task that it replaces in a move."""
START_REASON: Final = "swarmd.start-reason"
"""On a task of a version that has run before: `restart`, or `resume` after a node outage."""

BREAKER: Final = "swarmd.breaker"
"""On a service: `off` disables the circuit breaker."""

VERSION_OF: Final = "swarmd.version-of"
"""On a later version of a secret or config: the name of the first version."""

STOP_AS_GROUP: Final = "swarmd.stopasgroup"
"""For host processes: `true` sends the stop signal to the whole process group."""

UMASK: Final = "swarmd.umask"
"""For host processes: the umask, in octal."""

EXIT_CODES: Final = "swarmd.exitcodes"
"""For host processes: comma-separated exit codes that count as success."""

PORT: Final = "swarmd.port"
"""For host processes: `auto` assigns each task a free port in $PORT."""

LISTEN: Final = "swarmd.listen"
"""On a service: the bind addresses of its published ports, such as `8080/tcp=127.0.0.1`."""

DEPENDS_ON: Final = "swarmd.depends-on"
"""On a service: its start-order dependencies, such as `db=healthy,migrate=completed`."""

# Service labels of scheduled jobs.
CRON: Final = "swarmd.cron"
"""A cron expression, such as `30 3 * * *`, `@daily` or `@every 90m`."""
CRON_TIMEZONE: Final = "swarmd.cron.timezone"
"""A time zone, such as `Europe/Berlin`. The default is UTC."""
CRON_OVERLAP: Final = "swarmd.cron.overlap"
"""The action if the previous run is still active: `skip`, `queue` or `replace`."""
CRON_MISSED: Final = "swarmd.cron.missed"
"""The action if a run was due while there was no leader: `run` once, or `skip`."""
CRON_KEEP: Final = "swarmd.cron.keep"
"""The number of finished runs that keep their tasks and logs."""
CRON_TIMEOUT: Final = "swarmd.cron.timeout"
"""The duration after which a run is stopped and counts as failed."""
CRON_PAUSED: Final = "swarmd.cron.paused"
"""`true` suspends the schedule."""
CRON_ON_FAILURE: Final = "swarmd.cron.on-failure"
"""A shell command to run after each failed run, with the job's placement and settings."""

CRONJOB: Final = "swarm.cronjob.enable"
"""swarm-cronjob's label: `true` enables the schedule in `swarm.cronjob.schedule`."""
