"""Keep an update from dropping the protections that a Docker client cannot express.

Such a client builds the whole spec from its own input. The Docker CLI ignores `x-swarmd`, a port's
address and `security_opt`, so an omission does not show that the user wants the setting removed.
"""

from typing import Final

from swarmd import api
from swarmd.api import images
from swarmd.errors import InvalidArgumentError
from swarmd.rules import labels
from swarmd.rules.networking import listening
from swarmd.rules.settings import options, spec_defaults

_NAMES: Final = (
    *("listen", "isolate", "private_network", "docker_socket", "socket_owner", "socket_mode"),
    *("sandbox", "read_only_path", "hidden_path", "private_tmp", "private_devices", "umask"),
    *(f"{kind}_directory_mode" for kind in ("runtime", "state", "logs", "cache")),
    *("secret_env", "secret_env_file", "node_env_file"),
    *("data_directory", "data_name", "data_from", "pin", "node_loss", "artifact_read_only"),
    *("schedule", "schedule_timezone"),
)
"""The options whose loss exposes a program, separates it from its data or runs it unplanned."""


def preserve(spec: api.ServiceSpec, stored: api.ServiceSpec) -> None:
    """Keep no-new-privileges, and raise InvalidArgumentError if another protection is omitted."""
    if stored.task.container.privileges.no_new_privileges:
        spec.task.container.privileges.no_new_privileges = True
    name, remaining = stored.annotations.name, _without_omitted(stored, spec)
    old, new = options.of_service(stored), options.of_service(remaining)
    if lost := [key for key in _NAMES if getattr(old, key) != getattr(new, key)]:
        dropped = ", ".join(options.OPTIONS[key].label for key in lost)
        raise InvalidArgumentError(
            f"the change would remove {dropped} from {name}. Docker's clients send"
            " neither x-swarmd nor a port's address: use swarmctl, or set these service labels"
            " (an empty value selects the default)"
        )
    if remaining.task.container.user != stored.task.container.user:
        raise InvalidArgumentError(
            f"the change would stop running {name} as {stored.task.container.user}: set its user"
        )


def _without_omitted(stored: api.ServiceSpec, spec: api.ServiceSpec) -> api.ServiceSpec:
    """Return the stored spec without the omitted settings, unless the managers restore them."""
    result = api.ServiceSpec()
    result.CopyFrom(stored)
    for option in map(options.OPTIONS.__getitem__, _NAMES):
        if _omits(spec, option, stored):
            options.set_option(result, option, "")
    container = stored.task.container
    is_limited = images.is_host(container.image) and container.user not in ("root", "0")
    if is_limited and not spec.task.container.user:
        result.task.container.user = ""
    if labels.STACK in spec.annotations.labels:
        spec_defaults.apply_kept(result, spec_defaults.kept_by([stored]))
    return result


def _omits(spec: api.ServiceSpec, option: options.Option, stored: api.ServiceSpec) -> bool:
    given = dict(spec.annotations.labels)
    if option.scope is options.Scope.PROCESS:
        given |= spec.task.container.labels
    if option.label != labels.LISTEN:
        return option.label not in given
    ports = {listening.key(p) for p in spec.endpoint.ports if not listening.is_domain_port(p)}
    if not given.get(option.label):
        return bool(ports) and option.label not in given
    bound = listening.restricted(stored.annotations)
    return bool((ports & bound.keys()) - listening.read(given[option.label]).keys())
