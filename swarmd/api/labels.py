"""Labels of ours on tasks and services: what a leader knows of them, for the next one to read."""

from typing import Final

from swarmd import api

STACK: Final = "com.docker.stack.namespace"
"""Docker's own, on all that a stack has: its name."""

UPDATE: Final = "swarmd.update"
"""On a task: the spec version of the update that made it."""

RESTART_ATTEMPT: Final = "swarmd.restart.attempt"
RESTART_FAILURES: Final = "swarmd.restart.failures"
RESTART_DELAY: Final = "swarmd.restart.delay"
"""On a task that replaces another: the number of the restart, of quick failures, and the delay."""

RESTART_HELD: Final = "swarmd.restart.held"
"""On a task that started later still: the seconds that a breaker, or the task before, held it."""

FAILURE_HOOK: Final = "swarmd.aftermath"
"""On a task that runs because a run of its job failed."""

PREVIOUS_NODE: Final = "swarmd.previous-node"
"""On a task: the node on which its replica last ran."""
SKIPPED_NODES: Final = "swarmd.skipped-nodes"
"""On a task: comma-separated IDs of the nodes that lack its executable, directory or user."""
SKIPPED: Final = "swarmd.skipped"
"""On a rejected task: another node is tried at once, and the rejection is not a failure."""
REPLACES: Final = "swarmd.replaces"
"""On a task: the ID of the task that keeps running until this one is prepared."""
START_REASON: Final = "swarmd.start-reason"
"""On a task of a version that has run before: `restart`, or `resume` after a node outage."""

BREAKER: Final = "swarmd.breaker"
"""On a service: "off" keeps the breaker from holding it."""

VERSION_OF: Final = "swarmd.version-of"
"""On a secret or config that came after another: the name of the first of them."""

# Of a service of host processes, `true`: its stop signal goes to the whole process group at once.
STOP_AS_GROUP: Final = "swarmd.stopasgroup"

# … their umask, in octal digits.
UMASK: Final = "swarmd.umask"

# … the exit codes that are no failure, with commas between them.
EXIT_CODES: Final = "swarmd.exitcodes"

PORT: Final = "swarmd.port"
"""… `auto`: their node chooses a free port for each, which they find in $PORT."""

LISTEN: Final = "swarmd.listen"
"""On a service: where its published ports are open, `8080/tcp=127.0.0.1`. listening.py reads it."""

DEPENDS_ON: Final = "swarmd.depends-on"
"""On a service: for whom its tasks wait, `db=healthy,migrate=completed`."""

# Of a job, on the service: when it runs, and how. schedules.py reads them.
CRON: Final = "swarmd.cron"
"""`30 3 * * *`, with seconds `0 30 3 * * *`, `@daily`, `@every 90m`."""
CRON_TIMEZONE: Final = "swarmd.cron.timezone"
"""`Europe/Berlin`; UTC where it is missing."""
CRON_OVERLAP: Final = "swarmd.cron.overlap"
"""When the run before is at work still: `skip` this one, `queue` it, or `replace` the other."""
CRON_MISSED: Final = "swarmd.cron.missed"
"""When no manager led at the time: `run` once afterwards, or `skip`."""
CRON_KEEP: Final = "swarmd.cron.keep"
"""So many ended runs keep their tasks, with their logs."""
CRON_TIMEOUT: Final = "swarmd.cron.timeout"
"""`2h`: a run that takes longer is stopped, and has failed."""
CRON_PAUSED: Final = "swarmd.cron.paused"
"""`true`: nothing runs by the clock."""
CRON_ON_FAILURE: Final = "swarmd.cron.on-failure"
"""A command for `sh -c`: it runs once after each run that failed, where and as the job ran."""

CRONJOB: Final = "swarm.cronjob.enable"
"""On a service that was written for swarm-cronjob: `true` has it run by the schedule beside it."""

_OF_TASKS: Final = (
    UPDATE,
    RESTART_ATTEMPT,
    RESTART_FAILURES,
    RESTART_DELAY,
    RESTART_HELD,
    FAILURE_HOOK,
    PREVIOUS_NODE,
    SKIPPED_NODES,
    SKIPPED,
    REPLACES,
    START_REASON,
)


def strip_internal(task: api.Task) -> None:
    """Agents have no use for them; engines would show them on the container."""
    for name in _OF_TASKS:
        task.annotations.labels.pop(name, None)
