"""A name or an id prefix to one object, and ids back to names."""

from collections.abc import Iterable, Mapping, Sequence
from typing import Any, Final

from swarmd import api
from swarmd.api import nodes
from swarmd.ctl.client.connection import Control
from swarmd.errors import InvalidArgumentError, NotFoundError
from swarmd.rpc.lists import KINDS, get_status_name, read_list

SELF: Final = "self"


async def resolve(control: Control, kind: str, wanted: str) -> Any:
    """The one object of that kind with this id, name or id prefix, in this order.

    Raises NotFoundError, and InvalidArgumentError that lists the candidates of an ambiguous one.
    """
    if not wanted:
        raise InvalidArgumentError(f"{kind} must be given by name or id")
    if kind == "node" and wanted == SELF:
        wanted = await local_node_id(control)
    by_prefix = await _list(control, kind, id_prefixes=[wanted])
    exact = [one for one in by_prefix if one.id == wanted]
    named = [] if exact else await _by_name(control, kind, wanted)
    for found in (exact, named, by_prefix):
        if len(found) == 1:
            return found[0]
        if found:
            raise InvalidArgumentError(describe_ambiguity(kind, wanted, found))
    raise NotFoundError(kind, wanted)


async def list_all(control: Control, kind: str) -> list[Any]:
    """Every object of that kind."""
    return await _list(control, kind)


async def local_node_id(control: Control) -> str:
    """The node whose manager is asked."""
    from swarmd.rpc.control_socket import fetch_node_id  # noqa: PLC0415  few need it

    return fetch_node_id(control.settings.socket)


async def list_tasks(
    control: Control, *, service_ids: Sequence[str] = (), node_ids: Sequence[str] = ()
) -> list[api.Task]:
    """The tasks of any of these services or nodes."""
    filters = {"service_ids": service_ids, "node_ids": node_ids}
    return await _list(control, "task", **{name: ids for name, ids in filters.items() if ids})


async def list_labelled(control: Control, kind: str, labels: Mapping[str, str]) -> list[Any]:
    """Those with all of these labels; an empty value stands for any."""
    return await _list(control, kind, labels=labels)


async def list_named(control: Control, kind: str, names: Iterable[str]) -> dict[str, Any]:
    """The existing objects among these names, by name."""
    wanted = set(names)
    found = await _list(control, kind, names=sorted(wanted)) if wanted else []
    return {display_name(one): one for one in found if display_name(one) in wanted}


async def _by_name(control: Control, kind: str, name: str) -> list[Any]:
    found = [one for one in await _list(control, kind, names=[name]) if display_name(one)]
    if kind == "task":  # a task is called web.1, which the API has no filter for
        found = [one for one in await _list(control, kind) if display_name(one) == name]
        live = [one for one in found if one.desired_state <= api.TaskState.RUNNING]
        return live or found
    return [one for one in found if display_name(one).lower() == name.lower()]


async def _list(control: Control, kind: str, **filters: Any) -> list[Any]:
    """Read a list in pages; SwarmKit's managers have no pages, and send one answer."""
    try:
        return await read_list(control.pages, kind, filters)
    except Exception as error:
        if get_status_name(error) != "UNIMPLEMENTED":
            raise
    make, field = KINDS[kind]
    request = make(filters=filters) if filters else make()
    return list(getattr(await getattr(control.api, f"List{field.capitalize()}")(request), field))


def describe_ambiguity(kind: str, wanted: str, found: Sequence[Any]) -> str:
    """Which objects the name or prefix could mean."""
    some = ", ".join(f"{display_name(one)} ({one.id}{_state(one)})" for one in found[:4])
    more = f" and {len(found) - 4} more" if len(found) > 4 else ""  # noqa: PLR2004 - as shown
    return f"{kind} {wanted} is ambiguous: {some}{more}{_living(found)}"


def _state(one: Any) -> str:
    return ", down" if isinstance(one, api.Node) and nodes.is_down(one) else ""


def _living(found: Sequence[Any]) -> str:
    """The node to use where only one of that name is up, as after a host joined again."""
    up = [one for one in found if isinstance(one, api.Node) and not nodes.is_down(one)]
    if len(up) != 1:
        return ""
    return f". The one that is up is {up[0].id[:12]}; swarmctl node rm ID forgets one that is down"


def display_name(one: Any) -> str:
    """What people call an object: its name, a node's host name, a task's service and slot."""
    if isinstance(one, api.Task):
        service = one.service_annotations.name or one.service_id
        return f"{service}.{one.slot or one.node_id}"
    name: str = one.spec.annotations.name
    if not name and isinstance(one, api.Node):
        return str(one.description.hostname)
    return name


class NameCache:
    """Ids to names, each kind asked for once; the ids themselves with --no-resolve."""

    def __init__(self, control: Control) -> None:
        self._control = control
        self._known: dict[str, dict[str, str]] = {}

    async def by_id(self, kind: str) -> dict[str, str]:
        """The names of every object of that kind, by id."""
        if kind not in self._known:
            listed = [] if self._control.settings.no_resolve else await _list(self._control, kind)
            self._known[kind] = {one.id: display_name(one) for one in listed}
        return self._known[kind]
