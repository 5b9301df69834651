"""A stack made so in the cluster: networks, secrets, configs, then services; what is so is left.

Each object is found by its full name and the stack's label. An error carries the
object's name; what was done before it stays, and the next deploy goes on from there.
"""

import contextlib
from collections.abc import Callable, Iterable, Iterator, Mapping
from typing import Any, Final

from grpc import aio

from swarmd import api
from swarmd.api import dependencies, networks, service_warnings
from swarmd.api.labels import STACK, VERSION_OF
from swarmd.api.payload_versions import family, number
from swarmd.ctl.client import secret_versions
from swarmd.ctl.client.connection import Control
from swarmd.ctl.client.image_digests import keep_digest, pin_images
from swarmd.ctl.client.resolve import list_labelled, list_named
from swarmd.ctl.client.updating import update_service
from swarmd.ctl.compose.objects import IMAGE_LABEL, LOCAL_NETWORKS
from swarmd.ctl.compose.stack import Stack
from swarmd.errors import InvalidArgumentError, NotFoundError, Status, SwarmError
from swarmd.rpc.errors import from_rpc_error

_PAYLOADS: Final = ("secret", "config")
Reporter = Callable[[str], object]
KINDS: Final = ("service", "secret", "config", "network")
"""What a stack is made of, in the order in which it is removed."""


async def list_stack_objects(control: Control, kind: str, stack: str) -> dict[str, Any]:
    """The stack's objects of that kind, by full name."""
    found = await list_labelled(control, kind, {STACK: stack})
    return {one.spec.annotations.name: one for one in found}


async def deploy(
    control: Control,
    stack: Stack,
    *,
    prune: bool,
    credentials: Mapping[str, str],
    resolve_image: str = "never",
    say: Reporter,
) -> dict[str, str]:
    """Do it; the services' names by id. Raises SwarmError, with the name of what went wrong.

    `credentials` are headers for a registry, by image; an image without one keeps what it had.
    `resolve_image` says when a registry is asked for a tag: always, changed or never.
    """
    await _check_external(control, stack)
    if prune:
        present = await list_stack_objects(control, "service", stack.name)
        gone = [one for name, one in sorted(present.items()) if name not in stack.services]
        for one in gone:
            await remove(control, "service", one, say)
    await _networks(control, stack, say)
    for kind in _PAYLOADS:
        await _payloads(control, kind, stack, say)
    return await _services(control, stack, credentials, resolve_image, say)


async def _check_external(control: Control, stack: Stack) -> None:
    for kind, names in stack.external.items():
        missing = set(names) - set(await list_named(control, kind, names))
        if missing:
            raise InvalidArgumentError(
                f"external {kind} not found: {', '.join(sorted(missing))}; create it first"
            )


async def _networks(control: Control, stack: Stack, say: Reporter) -> None:
    present = await list_stack_objects(control, "network", stack.name)
    for name, spec in stack.networks.items():
        if name not in present:
            say(f"Creating network {name}")
            with wrap_rpc_error("create", "network", name):
                await control.api.CreateNetwork(api.CreateNetworkRequest(spec=spec))


def network_warnings(stack: Stack, deployed: Mapping[str, api.Network]) -> Iterator[str]:
    """Yield a warning for each network setting in the files that the deployed networks lack."""
    for name in sorted(stack.networks.keys() & deployed.keys()):
        old, new = _network_settings(deployed[name].spec), _network_settings(stack.networks[name])
        if changed := ", ".join(key for key in new if new[key] != old[key]):
            yield (
                f"network {name}: changes to {changed} are ignored because a network cannot be"
                " updated; rename the network, or remove the stack and deploy it again"
            )
        for warning in service_warnings.of_network(deployed[name]):
            yield f"network {name}: {warning}"


def _network_settings(spec: api.NetworkSpec) -> dict[str, object]:
    return {
        "attachable": spec.attachable,
        "driver": spec.driver_config.name or networks.OVERLAY,
        "driver_opts": dict(spec.driver_config.options),
        "internal": spec.internal,
        "ipam": [(config.subnet, config.gateway, config.range) for config in spec.ipam.configs],
        "labels": dict(spec.annotations.labels),
    }


async def _payloads(control: Control, kind: str, stack: Stack, say: Reporter) -> None:
    """Secrets or configs. A secret's data is never shown: only its update tells if it differs."""
    specs: Mapping[str, Any] = getattr(stack, f"{kind}s")
    present = await _newest(control, kind, specs)
    for name, spec in specs.items():
        if name not in present:
            say(f"Creating {kind} {name}")
            with wrap_rpc_error("create", kind, name):
                await _call(control, "Create", kind, spec=spec)
        else:
            await _update_payload(control, kind, present[name], spec, say)


async def _newest(control: Control, kind: str, names: Iterable[str]) -> dict[str, Any]:
    """The latest version of each that is there, by the name that the stack has for it."""
    found = await list_named(control, kind, names)
    later = await list_labelled(control, kind, {VERSION_OF: ""}) if found else []
    for one in sorted(later, key=number):
        if family(one) in found:
            found[family(one)] = one
    return found


async def _update_payload(control: Control, kind: str, one: Any, spec: Any, say: Reporter) -> None:
    """Its labels change; other data makes the next version, which the services then read."""
    wanted = type(spec)()
    wanted.CopyFrom(spec)
    wanted.annotations.name = one.spec.annotations.name
    if VERSION_OF in one.spec.annotations.labels:
        wanted.annotations.labels[VERSION_OF] = family(one)
    if one.spec == wanted:
        return
    try:
        with wrap_rpc_error("update", kind, wanted.annotations.name):
            fields = {f"{kind}_id": one.id, f"{kind}_version": one.meta.version}
            await _call(control, "Update", kind, spec=wanted, **fields)
    except InvalidArgumentError:
        with wrap_rpc_error("create", kind, spec.annotations.name):
            made = await secret_versions.create_next(control, kind, spec, one)
        say(f"Creating {kind} {made.spec.annotations.name}: its data is another")


async def _services(
    control: Control,
    stack: Stack,
    credentials: Mapping[str, str],
    resolve_image: str,
    say: Reporter,
) -> dict[str, str]:
    ids = {kind: await _newest(control, kind, _referenced(stack, kind)) for kind in _PAYLOADS}
    on = {one.target for spec in stack.services.values() for one in spec.task.networks}
    own = await list_named(control, "network", on)
    present = await list_stack_objects(control, "service", stack.name)
    wanted = {}
    for name, spec in stack.services.items():
        _fill_in_ids(spec, ids)
        _fill_in_networks(spec, own)
        login = credentials.get(spec.task.container.image, "")
        wanted[name] = desired_spec(spec, present.get(name), login)
    await _pin(wanted, present, resolve_image)
    made, changed = {}, set[str]()
    for name, spec in wanted.items():  # each after those that it depends on
        there = present.get(name)
        if there is not None and stack.restarted_with[name] & changed:
            spec.task.force_update += 1
        if there is not None and there.spec != spec:
            changed.add(name)
        made[await _service(control, there, spec, say)] = name
    return made


async def _pin(
    wanted: Mapping[str, api.ServiceSpec], present: Mapping[str, api.Service], when: str
) -> None:
    """What no registry is asked for stays as it was pinned, as long as the file says the same."""
    asked = []
    for name, spec in wanted.items():
        there = present[name].spec if name in present else None
        is_as_it_was = there is not None and (
            there.annotations.labels.get(IMAGE_LABEL) == spec.annotations.labels.get(IMAGE_LABEL)
        )
        if when == "always" or (when == "changed" and not is_as_it_was):
            asked.append((spec, there))
        elif is_as_it_was:
            keep_digest(spec, there)
    await pin_images(asked)


def desired_spec(
    spec: api.ServiceSpec, one: api.Service | None, credentials: str
) -> api.ServiceSpec:
    """The spec with what no compose file says: forced updates so far, and registry credentials."""
    wanted = api.ServiceSpec()
    wanted.CopyFrom(spec)
    if one is not None:
        wanted.task.force_update = one.spec.task.force_update
        if one.spec.task.container.HasField("pull_options"):
            old = one.spec.task.container.pull_options
            wanted.task.container.pull_options.CopyFrom(old)
    if credentials:
        wanted.task.container.pull_options.registry_auth = credentials
    return wanted


async def _service(
    control: Control, one: api.Service | None, spec: api.ServiceSpec, say: Reporter
) -> str:
    """Created, updated or left as it is; its id."""
    name = spec.annotations.name
    if one is None:
        say(f"Creating service {name}")
        with wrap_rpc_error("create", "service", name):
            reply = await control.api.CreateService(api.CreateServiceRequest(spec=spec))
        return str(reply.service.id)
    if one.spec == spec:
        say(f"Unchanged service {name} (id: {one.id})")
        return one.id
    say(f"Updating service {name} (id: {one.id})")
    with wrap_rpc_error("update", "service", name):
        await update_service(control, one, api.UpdateServiceRequest(spec=spec))
    return one.id


def _referenced(stack: Stack, kind: str) -> set[str]:
    return {
        getattr(one, f"{kind}_name")
        for spec in stack.services.values()
        for one in getattr(spec.task.container, f"{kind}s")
    }


def _fill_in_ids(spec: api.ServiceSpec, ids: Mapping[str, Mapping[str, Any]]) -> None:
    container: Any = spec.task.container
    for kind in _PAYLOADS:
        for one in getattr(container, f"{kind}s"):
            name = getattr(one, f"{kind}_name")
            if name not in ids[kind]:  # removed by somebody else meanwhile
                raise NotFoundError(kind, name)
            found = ids[kind][name]
            setattr(one, f"{kind}_id", found.id)
            setattr(one, f"{kind}_name", found.spec.annotations.name)
    if container.privileges.credential_spec.config:
        config = ids["config"][container.privileges.credential_spec.config]
        container.privileges.credential_spec.config = config.id


def _fill_in_networks(spec: api.ServiceSpec, there: Mapping[str, api.Network]) -> None:
    """Managers of the first release have none of the nodes' own, and need none."""
    found = [
        one for one in spec.task.networks if one.target in there or one.target not in LOCAL_NETWORKS
    ]
    for one in found:
        if one.target not in there:  # removed by somebody else meanwhile
            raise NotFoundError("network", one.target)
        one.target = there[one.target].id
    del spec.task.networks[:]
    spec.task.networks.extend(found)


def dependents_first(found: Mapping[str, api.Service]) -> Iterator[list[api.Service]]:
    """Services in the order in which they stop: nobody loses what it depends on (pure)."""
    left = dict(sorted(found.items()))
    while left:
        needed = {other for one in left.values() for other in dependencies.read(one.spec)}
        together = [name for name in left if name not in needed] or list(left)
        yield [left.pop(name) for name in together]


async def remove(control: Control, kind: str, one: Any, say: Reporter) -> None:
    """Remove it, and say so; raises SwarmError."""
    name = one.spec.annotations.name
    say(f"Removing {kind} {name}")
    with wrap_rpc_error("remove", kind, name):
        await _call(control, "Remove", kind, **{f"{kind}_id": one.id})


async def _call(control: Control, verb: str, kind: str, **fields: Any) -> Any:
    title = kind.capitalize()
    request = getattr(api, f"{verb}{title}Request")(**fields)
    return await getattr(control.api, f"{verb}{title}")(request)


@contextlib.contextmanager
def wrap_rpc_error(verb: str, kind: str, name: str) -> Iterator[None]:
    """An error of a call, with what it was to do in front."""
    try:
        yield
    except aio.AioRpcError as error:
        said = from_rpc_error(error)
        sentence = f"failed to {verb} {kind} {name}: {said}"
        if said.status is Status.INVALID_ARGUMENT:
            raise InvalidArgumentError(sentence) from error
        raise SwarmError(sentence) from error
