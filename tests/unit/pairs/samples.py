"""A value for each option in the option table, and a service on which it takes effect."""

from swarmd import api
from swarmd.rules.runtime import secret_env
from swarmd.rules.settings import options
from swarmd.rules.settings.options import OPTIONS, Scope
from workers.simulation.fakes.supervisord import UID

# The table's example is used unless it needs files, other services or more time than a test has.
_VALUES = {
    "artifact": f"https://example.com/app.tar.gz@sha256:{'0' * 64}",
    "artifact_setup_env": "RELEASE",
    "depends_on": "db=healthy",
    "domain_certificate": OPTIONS["artifact_secret"].example,
    "schedule": "@every 10s",
    "secret_env": "TOKEN=app",
    "socket_owner": f":{UID}",  # A simulated node is not root.
}
_NEEDS_CONTAINER = {"docker_socket", "listen"}
REPLICAS = 3
VARIABLES = ("secret_env", "secret_env_file")
SECRET = OPTIONS["artifact_secret"].example


def needs_job(option):
    return option.scope is Scope.SCHEDULE or option.name == "data_from"


def set_option(spec, option):
    options.set_option(spec, option, _VALUES.get(option.name, option.example))
    targets = {"artifact_secret": option.label, "artifact_setup_secrets": option.example}
    if option.name in targets:
        file = {"name": targets[option.name]}
        spec.task.container.secrets.add(secret_id=SECRET, secret_name=SECRET, file=file)
    if option.name in VARIABLES:
        file = secret_env.target("app")
        spec.task.container.secrets.add(secret_id=SECRET, secret_name=SECRET, file=file)


def spec_without(option):
    """Return release 1 of a service that has everything that the option needs."""
    spec = api.ServiceSpec(annotations={"name": "web"})
    container = spec.task.container
    container.image = "app" if option.name in _NEEDS_CONTAINER else "host"
    container.command.append("serve")
    container.env.append("RELEASE=1")
    if needs_job(option):
        spec.replicated_job.total_completions = spec.replicated_job.max_concurrent = 1
        spec.task.restart.condition = api.RestartPolicy.NONE
        options.set_option(spec, OPTIONS["schedule"], "*/20 * * * * *")
    else:
        spec.replicated.replicas = REPLICAS
        spec.update.parallelism = spec.rollback.parallelism = 1
        spec.update.monitor.seconds = spec.rollback.monitor.seconds = 2
        spec.update.delay.seconds = 2
    if option.name == "sandbox":
        container.user = "nobody"
    if option.name == "listen":
        spec.endpoint.ports.add(published_port=8080, target_port=80)
    if option.name.startswith("domain"):
        set_option(spec, OPTIONS["auto_port"])
        options.set_option(spec, OPTIONS["domains"], "first.test")  # this one adds a port
    if option.name == "node_loss_lease":
        set_option(spec, OPTIONS["node_loss"])
    required = option
    while required.requires:
        required = OPTIONS[required.requires]
        if required.label not in spec.annotations.labels:
            set_option(spec, required)
    return spec
