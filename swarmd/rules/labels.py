"""The keys of swarmd's labels. Those with the internal state of a task are in `task_labels`."""

from typing import Final

STACK: Final = "com.docker.stack.namespace"
"""Docker's label on every object of a stack: the stack name."""

STACK_IMAGE: Final = "com.docker.stack.image"
"""Docker's label on a service of a stack: the image as its file names it."""

KEPT_DEFAULTS: Final = "swarmd.kept-defaults"
"""On each service of a stack: the defaults with which the stack was created, as a query string."""

STOPPED: Final = "swarmd.stopped"
"""On a stopped service: the values that starting it restores."""

STARTED_BY: Final = "swarmd.started-by"
"""On a service of `start NAME -- COMMAND`: that command's user and directory, as `USER:PATH`."""

ENV_FILE_NAMES: Final = "swarmd.env-file-names"
"""On such a service: the comma-separated names of the variables that `--env-file` has set."""

OMITTED_FILES: Final = "artifact.swarmd.omitted-files"
"""On a service: a JSON list of the secrets and env files that its artifact leaves out.

It is outside the reserved prefix, under which managers of 0.8.0 refuse a deployer's unknown labels.
"""

FILES_NODE: Final = "swarmd.files-node"
"""On a service: the ID of the node on which its first deployment found its bind mounts."""

RELEASE_LINK: Final = "swarmd.release-link"
"""On a container spec that names a release link: that link's target and time when deployed."""

IMAGE_ID: Final = "swarmd.image-id"
"""On a service: the ID of the local build that it runs."""

IMAGE_TAG: Final = "swarmd.image-tag"
"""On a service: the tag of that build, unless it is the one in STACK_IMAGE."""

REPLACED_IMAGES: Final = "swarmd.replaced-images"
"""On a service: the comma-separated short IDs of the local builds that deployments replaced."""

ONE_OFF: Final = "swarmd.one-off"
"""Task label: the ID of the service that a task of `swarmctl exec --one-off` is based on."""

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

DOMAINS: Final = "swarmd.domains"
"""On a service: the names that the proxy serves, such as `a.example,b.example=a.example`."""

DOMAIN_CERTIFICATE: Final = "swarmd.domain-certificate"
"""On a service: the name of the first version of the secret with its domains' certificate."""

PIN: Final = "swarmd.pin"
DATA_NAME: Final = "swarmd.data-name"
DEPENDS_ON: Final = "swarmd.depends-on"
"""On a service: its start-order dependencies, such as `db=healthy,migrate=completed`."""

# Service labels of scheduled jobs.
CRON: Final = "swarmd.cron"
"""A cron expression, such as `30 3 * * *`, `@daily` or `@every 90m`."""
CRON_TIMEZONE: Final = "swarmd.cron.timezone"
"""A time zone, such as `Europe/Berlin`. Without it, a schedule is in UTC."""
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
