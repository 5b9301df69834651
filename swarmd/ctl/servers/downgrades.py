"""Find what an older version of swarmd would reject, or would ignore with harmful results.

Service options and cluster settings need no code here, because each names its key in `kinds.SINCE`.
"""

import re
from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Final

from swarmd import api
from swarmd.api import grants, labels, tasks
from swarmd.api.lifecycle import stopping
from swarmd.api.networking import proxy_settings
from swarmd.api.protos.access_pb2 import Grant, ListGrantsRequest
from swarmd.api.protos.data_pb2 import DataDirectory, ListDataRequest
from swarmd.api.protos.deployments_pb2 import Deployment, ListDeploymentsRequest
from swarmd.api.protos.proxy_pb2 import GetProxyRequest, ProxySettings
from swarmd.api.protos.settings_pb2 import GetSettingsRequest
from swarmd.api.releases import deployments
from swarmd.api.runtime import secret_env
from swarmd.api.settings import cluster_settings, kinds, option_support, options
from swarmd.api.settings.options import OPTIONS, Option
from swarmd.ctl.client.connection import Control
from swarmd.errors import InvalidArgumentError
from swarmd.rpc.lists import if_supported, read_list
from swarmd.system.service_managers.endpoint_variables import is_endpoint

# Removing this option would separate a service from its data. Older nodes refuse to start it.
_SAFE_IF_STOPPED: Final = OPTIONS["data_name"]


@dataclass(frozen=True, slots=True, kw_only=True)
class Snapshot:
    """The parts of a cluster that a downgrade can affect."""

    services: Sequence[api.Service] = ()
    tasks: Sequence[api.Task] = ()
    settings: Mapping[str, str] = field(default_factory=dict)
    proxy: ProxySettings = field(default_factory=ProxySettings)
    grants: Sequence[Grant] = ()
    directories: Sequence[DataDirectory] = ()
    deployments: Sequence[Deployment] = ()


async def find_obstacles(control: Control, version: str) -> list[str]:
    """Return one line, with its fix, for each obstacle to a downgrade to the version."""
    if not _missing_features(version):
        return []
    settings = await if_supported(control.cluster_settings.GetSettings(GetSettingsRequest()))
    proxy = await if_supported(control.proxy.GetProxy(GetProxyRequest()))
    access = await if_supported(control.access.ListGrants(ListGrantsRequest()))
    data = await if_supported(control.data.ListData(ListDataRequest()))
    history = await if_supported(control.deployments.ListDeployments(ListDeploymentsRequest()))
    snapshot = Snapshot(
        services=await read_list(control.pages, "service", {}),
        tasks=await read_list(control.pages, "task", {}),
        settings=settings.values if settings else {},
        proxy=proxy.settings if proxy else ProxySettings(),
        grants=access.grants if access else (),
        directories=data.directories if data else (),
        deployments=history.deployments if history else (),
    )
    return list_obstacles(snapshot, version)


def list_obstacles(snapshot: Snapshot, version: str) -> list[str]:
    """Return the result of `find_obstacles` for a snapshot."""
    missing = _missing_features(version)
    checks = (_check_services, _check_proxy, _check_settings, _check_grants)
    lines = [line for check in checks for line in check(snapshot, missing)]
    return [*lines, *_check_unfinished(snapshot)] if missing else []


def _missing_features(version: str) -> set[str]:
    target = parse_version(version)
    return {feature for feature, since in kinds.SINCE.items() if parse_version(since) > target}


def parse_version(text: str) -> tuple[int, ...]:
    if not (match := re.match(r"(\d+)\.(\d+)\.(\d+)", text)):  # a package can add a suffix
        raise InvalidArgumentError(f'invalid version "{text}": must have the form 0.5.0')
    return tuple(map(int, match.groups()))


def _check_services(snapshot: Snapshot, missing: set[str]) -> Iterator[str]:
    by_service = defaultdict(list)
    for task in snapshot.tasks:
        by_service[task.service_id].append(task)
    lacks_operations = deployments.OPERATION_KIND in missing
    moved = {_stack(item) for item in snapshot.services if lacks_operations and _is_endpoint(item)}
    for stack in sorted(moved):
        yield (
            f"stack {stack} runs a supervisord.conf: remove it, or"
            f" run `swarmd rollback --to supervisord {stack}` on its host"
        )
    for service in sorted(snapshot.services, key=lambda item: item.spec.annotations.name):
        if _stack(service) not in moved:
            yield from _check_options(service.spec, by_service[service.id], missing)
            if lacks_operations:
                yield from _check_stopped_replicas(service.spec, by_service[service.id])


def _stack(service: api.Service) -> str:
    return service.spec.annotations.labels.get(labels.STACK, "")


def _is_endpoint(service: api.Service) -> bool:
    return bool(_stack(service)) and is_endpoint(service.spec.task.container.env)


def _check_options(
    spec: api.ServiceSpec, service_tasks: Sequence[api.Task], missing: set[str]
) -> Iterator[str]:
    name = spec.annotations.name
    used = _select_missing(option_support.required(spec), missing)
    if _SAFE_IF_STOPPED in used and stopping.is_off(spec):
        used.remove(_SAFE_IF_STOPPED)
    for option in used:
        yield f"service {name} uses {_describe(option)}: {_describe_fix(option, spec)}"
    # Managers read the other options from the service, so a task's copy of them has no effect.
    in_tasks = (
        option
        for task in service_tasks
        if not (tasks.is_terminal(task) or tasks.never_runs(task))
        for option in options.node_requirements(task)
    )
    for option in _select_missing(in_tasks, missing):
        if option not in used:
            yield (
                f"a task of {name} still uses {_describe(option)}:"
                " let it end, or finish the service's update"
            )


def _select_missing(used: Iterable[Option], missing: set[str]) -> list[Option]:
    """Return the unsupported options, except for those that only modify another such option."""
    by_name: dict[str, Option] = {}
    for option in used:
        parent = OPTIONS.get(option.requires)
        if option.feature in missing and not (parent and parent.feature in missing):
            by_name.setdefault(option.name, option)  # an option precedes its newer forms
    return list(by_name.values())


def _describe(option: Option) -> str:
    """Name an option, or one form of it, as in a stack file."""
    if option is options.ENV_FORMAT_2:
        return f"${{NAME}} or other new syntax in {option.name}"
    return option.label.replace(OPTIONS[option.name].label, option.name)


def _describe_fix(option: Option, spec: api.ServiceSpec) -> str:
    if option is _SAFE_IF_STOPPED:
        return f"run `swarmd stop {spec.annotations.name}`"
    if option is options.ENV_FORMAT_2:
        references = secret_env.env_file_references(spec)
        names = ", ".join(name for name in references if secret_env.expands(references[name]))
        return f"update secret {names} with plain NAME=value lines"
    return "remove it"


def _check_stopped_replicas(
    spec: api.ServiceSpec, service_tasks: Sequence[api.Task]
) -> Iterator[str]:
    if stopping.is_off(spec):
        return
    replicas = {
        f"{spec.annotations.name}.{task.slot or task.node_id}"
        for task in service_tasks
        if tasks.is_stopped_replica(task) and task.desired_state != api.TaskState.REMOVE
    }
    for replica in sorted(replicas):
        yield f"stopped replica {replica} would start again: start it, or stop its service"


def _check_proxy(snapshot: Snapshot, missing: set[str]) -> Iterator[str]:
    if not snapshot.proxy.enabled:
        return
    if proxy_settings.ID in missing:
        yield "the proxy is enabled: run `swarmctl proxy disable`"
    elif snapshot.proxy.proxy_protocol and options.ROUTING_FEATURE in missing:
        yield "the proxy uses --proxy-protocol: run `swarmctl proxy enable --no-proxy-protocol`"


def _check_settings(snapshot: Snapshot, missing: set[str]) -> Iterator[str]:
    for name, setting in cluster_settings.DEFINITIONS.items():
        text = snapshot.settings.get(name, "")
        value, default = setting.read(text), setting.read("")
        if name == "revision_history_limit" and value < default:
            continue  # an older version only keeps more revisions
        if (setting.feature or "setting") in missing and value != default:
            yield f'the cluster uses {setting.flag} {text}: set it to "{setting.default}"'


def _check_grants(snapshot: Snapshot, missing: set[str]) -> Iterator[str]:
    for grant in snapshot.grants:
        holder = f"user {grant.user}" if grant.user else f"group {grant.group}"
        prefix = f"--stack {grant.stack}" if grant.stack.endswith(grants.WILDCARD) else ""
        flags = f"{prefix} {grants.format_limits(grant.limits)}".strip()
        if "grant" in missing:
            yield f"the role of {holder} would give no access: revoke it"
        elif flags and grants.LIMITS_FEATURE in missing:
            yield f"the role of {holder} uses {flags}: revoke it"


def _check_unfinished(snapshot: Snapshot) -> Iterator[str]:
    """Name the operations whose remaining steps an older leader may not know."""
    for directory in snapshot.directories:
        if directory.state == "moving":
            yield f"the data of {directory.replica} is moving: let the move finish"
    for deployment in filter(deployments.is_active, snapshot.deployments):
        yield f"the {deployments.title(deployment)} is running: let it finish, or cancel it"
