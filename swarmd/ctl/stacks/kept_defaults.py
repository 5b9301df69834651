"""Find the defaults that a stack keeps, or choose those of a new one."""

from swarmd.api.protos.access_pb2 import GetIdentityRequest
from swarmd.api.protos.programs_pb2 import GetTargetsRequest
from swarmd.ctl.client.connection import Control
from swarmd.ctl.command_line.warning import warn
from swarmd.ctl.compose.stack import Stack
from swarmd.ctl.stacks import data_owners, limited
from swarmd.rpc.local_socket import invoking_user
from swarmd.rules.settings import spec_defaults
from swarmd.rules.settings.spec_defaults import FIRST_NODE, TIME_ZONE, USER, Kept, Source


async def choose(control: Control, stack: str, source: Source, *, is_cluster: bool) -> Kept | None:
    """Return the defaults of a new stack, or None if it cannot keep any."""
    server = await control.programs.GetTargets(GetTargetsRequest())
    values = {TIME_ZONE.name: server.time_zone} if server.time_zone else {}
    if not is_cluster:
        values[FIRST_NODE] = server.node_id
    if (held := await limited.find_grants(control, stack)) is not None:
        if await limited.refuses_defaults(control):
            warn(f"a manager is older than 0.9.0, so {stack} keeps the defaults of that version")
            return None
        users = {name for grant in held for name in grant.run_as}
    elif server.user != "root":
        users = {""}  # such a node runs everything as its own user
    elif is_cluster:
        users = set()  # one server's account may be another person's on the next
    elif control.settings.hosts:
        users = {(await control.access.GetIdentity(GetIdentityRequest())).user}
    else:
        users = {invoking_user()}
    return spec_defaults.new_kept(source, values | _as_default(users))


async def adopt_data_owner(control: Control, kept: Kept | None, stack: Stack) -> Kept | None:
    """Return other defaults if the new stack's services have data that belongs to another user."""
    specs = [spec for name, spec in stack.services.items() if USER in stack.defaulted[name]]
    if not kept:
        return None
    owners = {item.owner for item in await data_owners.find(control, specs)}
    others = {name: value for name, value in kept.items() if name != USER.name}
    return others | _as_default(owners) if owners - {kept.get(USER.name) or "root"} else None


def _as_default(users: set[str]) -> dict[str, str]:
    """Return no default unless there is one candidate. Root needs no name in a spec."""
    if len(users) != 1:
        return {}
    (user,) = users
    return {USER.name: "" if user == "root" else user.removeprefix("UID ")}
