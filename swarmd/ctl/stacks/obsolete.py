"""Check the services that a deployment without --prune leaves behind."""

from collections.abc import Mapping

from swarmd import api
from swarmd.ctl.command_line.warning import warn
from swarmd.ctl.compose.stack import Stack
from swarmd.ctl.output.table import printable
from swarmd.ctl.stacks.deploy import obsolete_services
from swarmd.errors import FailedPreconditionError
from swarmd.rules import supervisor_programs
from swarmd.rules.lifecycle import stopping
from swarmd.rules.settings import options


def check(desired: Stack, existing: Mapping[str, api.Service], *, refuses_renames: bool) -> None:
    """Name each of them. Raise FailedPreconditionError if one would also run under a new name."""
    added = {name: spec for name, spec in desired.services.items() if name not in existing}
    for service in obsolete_services(desired, existing):
        name = service.spec.annotations.name
        for new_name, spec in added.items():
            if refuses_renames and _runs_twice(service.spec, spec):
                raise FailedPreconditionError(
                    f"{name} is now {new_name} in the files, and would run twice: add --prune"
                )
        warn(printable(f"{name} is no longer in the files: --prune removes it"))


def _runs_twice(old: api.ServiceSpec, new: api.ServiceSpec) -> bool:
    # For a data directory, the manager refuses the rename and explains how to keep the data.
    if stopping.is_off(old) or options.of_service(old).data_directory:
        return False
    first, second = (supervisor_programs.identify(spec.annotations) for spec in (old, new))
    if first and second and first.program == second.program:  # It is in another group.
        return True
    return _program(old) == _program(new)


def _program(spec: api.ServiceSpec) -> tuple[object, ...]:
    container = spec.task.container
    image = container.image.partition("@")[0].removesuffix(":latest")
    command = (*container.command, *container.args)
    return image, command, container.dir, [mount.source for mount in container.mounts]
