"""Check the services that a deployment without --prune would leave behind."""

from collections.abc import Mapping

from swarmd import api
from swarmd.api import tasks
from swarmd.ctl.client.connection import Control
from swarmd.ctl.client.resolve import display_name, list_tasks
from swarmd.ctl.command_line.warning import warn
from swarmd.ctl.compose.stack import Stack
from swarmd.ctl.output.table import printable
from swarmd.ctl.stacks import limited
from swarmd.ctl.stacks.deploy import DeploySettings, obsolete_services
from swarmd.errors import FailedPreconditionError
from swarmd.rules.jobs import runs
from swarmd.rules.lifecycle import stopping
from swarmd.rules.settings import options


async def check(
    control: Control, desired: Stack, existing: Mapping[str, api.Service], settings: DeploySettings
) -> None:
    """Name each of them, unless `require_inactive` refuses the deployment."""
    await require_inactive(control, desired, existing, settings)
    for service in () if settings.prune else obsolete_services(desired, existing):
        warn(printable(f"{display_name(service)} is no longer in the files: --prune removes it"))


async def require_inactive(
    control: Control, desired: Stack, existing: Mapping[str, api.Service], settings: DeploySettings
) -> None:
    """Raise FailedPreconditionError if one that is the user's to remove runs or is scheduled."""
    if settings.prune or not settings.refuses_obsolete:
        return
    names = [
        display_name(service)
        for service in obsolete_services(desired, existing)
        if await _is_active(control, service)
        and not (settings.grants and await limited.is_privileged(control, desired.name, service))
    ]
    if not names:
        return
    # A stopped service keeps its ports and its data, which a renamed one would need.
    alternative = ""
    if desired.services.keys() <= existing.keys():
        alternative = f", or first run `swarmd stop {' '.join(names)}`"
    elif desired.services.keys().isdisjoint(existing):
        alternative = ", or pass another --name if the files describe another stack"
    raise FailedPreconditionError(
        f"the files no longer define {', '.join(names)}, which would keep running: add --prune"
        f" for a removal{alternative}"
    )


async def _is_active(control: Control, service: api.Service) -> bool:
    if stopping.is_off(service.spec):
        return False
    values = options.of_service(service.spec)
    if values.run_at_boot or (runs.has_schedule(service) and not values.schedule_paused):
        return True
    own = await list_tasks(control, service_ids=[service.id])
    return any(tasks.is_wanted_job(task) and not tasks.is_terminal(task) for task in own)
