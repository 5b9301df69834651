"""Refuses host processes that no node can run, with their line, before anything is created."""

from typing import Final

from swarmd.api import host_tasks, labels
from swarmd.api.networks import NODES
from swarmd.ctl.compose.errors import ComposeError
from swarmd.ctl.compose.project import LoadContext, Project
from swarmd.ctl.compose.stack import Stack
from swarmd.errors import InvalidArgumentError

_KEYS: Final = {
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
"""Fields of a spec that have another name in a file."""


def check(stack: Stack, project: Project, around: LoadContext) -> None:
    """Raise ComposeError for the first such process (pure)."""
    for name in project.section("services"):
        spec = stack.services[f"{stack.name}_{name}"]
        try:
            host_tasks.check_spec(
                spec.task,
                spec.endpoint.ports,
                spec.annotations.labels,
                networked=NODES in around.network_drivers,
            )
        except InvalidArgumentError as error:
            field, _, reason = str(error).partition(": ")
            place = ("services", name, _KEYS.get(field, field))
            raise project.locate(ComposeError(reason, place)) from error
