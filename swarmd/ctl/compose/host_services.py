"""Validate host processes before deployment, so that errors can point to a line in the file."""

from typing import Final

from swarmd.api import labels
from swarmd.api.networks import NODES
from swarmd.api.runtime import host_tasks
from swarmd.ctl.compose.errors import ComposeError
from swarmd.ctl.compose.project import LoadContext, Project
from swarmd.ctl.compose.stack import Stack
from swarmd.errors import InvalidArgumentError

_COMPOSE_KEYS: Final = {
    "args": "command",
    "capability_add": "cap_add",
    "capability_drop": "cap_drop",
    "dir": "working_dir",
    "dns_config": "dns",
    "env": "environment",
    "hosts": "extra_hosts",
    "log_driver": "logging",
    "mounts": "volumes",
    labels.PORT: "labels",
    "privileges.credential_spec": "credential_spec",
}
"""The Compose key for each spec field that has a different name."""


def check(stack: Stack, project: Project, context: LoadContext) -> None:
    """Raise ComposeError for the first host process with an unsupported setting."""
    for name in project.section("services"):
        spec = stack.services[f"{stack.name}_{name}"]
        try:
            host_tasks.check_spec(
                spec.task,
                spec.endpoint.ports,
                spec.annotations.labels,
                networked=NODES in context.network_drivers,
            )
        except InvalidArgumentError as error:
            field, _, reason = str(error).partition(": ")
            key_path = ("services", name, _COMPOSE_KEYS.get(field, field))
            raise project.locate(ComposeError(reason, key_path)) from error
