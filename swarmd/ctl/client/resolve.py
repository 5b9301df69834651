"""List objects, look them up by name or ID, and map IDs to names."""

from collections.abc import Iterable, Mapping, Sequence
from typing import Any, Final

from swarmd import api
from swarmd.api import nodes, tasks
from swarmd.ctl.client.connection import Control
from swarmd.errors import InvalidArgumentError, NotFoundError
from swarmd.rpc.lists import read_list
from swarmd.rules.labels import ONE_OFF, STACK

SELF: Final = "self"


async def resolve(control: Control, kind: str, name_or_id: str) -> Any:
    """Find an object by full ID, name or ID prefix, in that order.

    Raise NotFoundError if nothing matches, and InvalidArgumentError if several objects do.
    """
    if not name_or_id:
        raise InvalidArgumentError(f"a {kind} name or ID is required")
    if kind == "node" and name_or_id == SELF:
        name_or_id = await local_node_id(control)
    by_prefix = await list_all(control, kind, id_prefixes=[name_or_id])
    exact = [obj for obj in by_prefix if obj.id == name_or_id]
    named = [] if exact else await _find_by_name(control, kind, name_or_id)
    for matches in (exact, named, by_prefix):
        if len(matches) == 1:
            return matches[0]
        if matches:
            raise InvalidArgumentError(describe_ambiguity(kind, name_or_id, matches))
    raise NotFoundError(kind, name_or_id)


async def list_all(control: Control, kind: str, **filters: Any) -> list[Any]:
    """List all objects of a kind that match the filters of its List call."""
    return await read_list(control.pages, kind, filters)


async def local_node_id(control: Control) -> str:
    """Return the ID of the node that serves the control socket."""
    from swarmd.rpc.control_socket import fetch_node_id  # noqa: PLC0415 - deferred for startup time

    return fetch_node_id(control.settings.socket)


async def list_tasks(
    control: Control, *, service_ids: Sequence[str] = (), node_ids: Sequence[str] = ()
) -> list[api.Task]:
    """List tasks, filtered by service or node."""
    filters = {"service_ids": service_ids, "node_ids": node_ids}
    return await list_all(control, "task", **{name: ids for name, ids in filters.items() if ids})


async def list_labelled(control: Control, kind: str, labels: Mapping[str, str]) -> list[Any]:
    """List the objects that have all of the labels. An empty value matches any value."""
    return await list_all(control, kind, labels=labels)


async def list_stack_objects(control: Control, kind: str, stack: str) -> dict[str, Any]:
    """Fetch the stack's objects of one kind, by full name."""
    objects = await list_labelled(control, kind, {STACK: stack})
    return {obj.spec.annotations.name: obj for obj in objects}


async def list_named(control: Control, kind: str, names: Iterable[str]) -> dict[str, Any]:
    """Fetch objects by name, omitting those that do not exist."""
    requested = set(names)
    matches = await list_all(control, kind, names=sorted(requested)) if requested else []
    return {display_name(obj): obj for obj in matches if display_name(obj) in requested}


async def _find_by_name(control: Control, kind: str, name: str) -> list[Any]:
    matches = [obj for obj in await list_all(control, kind, names=[name]) if display_name(obj)]
    if kind == "task":  # the API cannot filter by task names such as web.1
        matches = [task for task in await list_all(control, kind) if display_name(task) == name]
        live = [task for task in matches if task.desired_state <= api.TaskState.RUNNING]
        return live or sorted(matches, key=tasks.created)[-1:]
    return [obj for obj in matches if display_name(obj).lower() == name.lower()]


def describe_ambiguity(kind: str, name_or_id: str, matches: Sequence[Any]) -> str:
    """Return an error message that lists the first few matching objects."""
    candidates = ", ".join(
        f"{display_name(obj)} ({obj.id}{_down_suffix(obj)})" for obj in matches[:4]
    )
    more = f" and {len(matches) - 4} more" if len(matches) > 4 else ""  # noqa: PLR2004 - see above
    return f"{kind} {name_or_id} is ambiguous: {candidates}{more}{_live_node_hint(matches)}"


def _down_suffix(obj: Any) -> str:
    return ", down" if isinstance(obj, api.Node) and nodes.is_down(obj) else ""


def _live_node_hint(matches: Sequence[Any]) -> str:
    """Suggest the only matching node that is up. Duplicate names occur when a host rejoins."""
    up = [obj for obj in matches if isinstance(obj, api.Node) and not nodes.is_down(obj)]
    if len(up) != 1:
        return ""
    return f". Only {up[0].id[:12]} is up; remove the others with swarmctl node rm ID"


def display_name(obj: Any) -> str:
    """Return an object's name, a node's hostname, or SERVICE.SLOT for a task."""
    if isinstance(obj, api.Task):
        service = obj.service_annotations.name or obj.service_id
        is_one_off = ONE_OFF in obj.annotations.labels
        return f"{service}.{'one-off' if is_one_off else obj.slot or obj.node_id}"
    name: str = obj.spec.annotations.name
    if not name and isinstance(obj, api.Node):
        return str(obj.description.hostname)
    return name


class NameCache:
    """A cache of object names that lists each kind at most once."""

    def __init__(self, control: Control) -> None:
        self._control = control
        self._cache: dict[str, dict[str, Any]] = {}
        self._names: dict[str, dict[str, str]] = {}

    async def by_id(self, kind: str) -> dict[str, str]:
        """Return the names by ID. With --no-resolve the result is empty, so callers show IDs."""
        if kind not in self._names:
            objects = await self.objects(kind)
            self._names[kind] = {key: display_name(obj) for key, obj in objects.items()}
        return self._names[kind]

    async def objects(self, kind: str) -> dict[str, Any]:
        """Return the objects by ID, or none with --no-resolve."""
        if kind not in self._cache:
            listed = (
                [] if self._control.settings.no_resolve else await list_all(self._control, kind)
            )
            self._cache[kind] = {obj.id: obj for obj in listed}
        return self._cache[kind]
