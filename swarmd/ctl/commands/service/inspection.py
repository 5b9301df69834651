"""swarmctl service inspect: a service, and those of its tasks that matter.

A service as `inspect` shows it (pure).
"""

from typing import Any

import click

from swarmd import api
from swarmd.api import services
from swarmd.api.enums import enum_name
from swarmd.api.times import seconds
from swarmd.ctl.click_extensions import SwarmCommand
from swarmd.ctl.client.connection import Control, with_control
from swarmd.ctl.client.resolve import list_tasks, resolve
from swarmd.ctl.commands.service.listing import get_task_counts
from swarmd.ctl.commands.service.resume import get_suspensions
from swarmd.ctl.commands.task import show_task_summary
from swarmd.ctl.completion import name_arguments
from swarmd.ctl.output.formats import inspect_format_option, show_objects
from swarmd.ctl.output.render import color_state, format_age, format_size, show_details
from swarmd.ctl.output.rows import format_replicas, protocol_name
from swarmd.docker_json.enums import enum_label


@click.command(
    cls=SwarmCommand,
    examples="""
    swarmctl service inspect web
    swarmctl service inspect --format '{{.Spec.Mode.Replicated.Replicas}}' web
    """,
)
@click.argument("names", metavar="SERVICE...", **name_arguments("service"))
@click.option(
    "-a", "--all", "all_tasks", is_flag=True, help="Show all tasks, not just those that run"
)
@inspect_format_option
@with_control
async def inspect(
    control: Control, names: tuple[str, ...], all_tasks: bool, form: str, pretty: bool
) -> None:
    """Inspect services"""
    found = [await resolve(control, "service", name) for name in names]
    if not pretty and form != "pretty":
        show_objects(form, found)
        return
    running = await get_task_counts(control, [one.id for one in found])
    held = await get_suspensions(control, [one.id for one in found])
    for one in found:
        show_details(
            {
                **service_details(one, running.get(one.id)),
                "Held": held.get(one.id, "").removeprefix("held: "),
            }
        )
        tasks = await list_tasks(control, service_ids=[one.id])
        if tasks:
            click.echo()
            owner = f"swarmctl service ps {one.spec.annotations.name}"
            await show_task_summary(control, tasks, owner, all_tasks=all_tasks)


_NANO = 10**9
_State = api.UpdateStatus.UpdateState


def service_details(service: api.Service, status: Any | None) -> dict[str, Any]:
    """Names and values, in sections, for `output.show_page`."""
    spec, container = service.spec, service.spec.task.container
    return {
        "ID": service.id,
        "Name": spec.annotations.name,
        "Labels": dict(sorted(spec.annotations.labels.items())),
        "Mode": services.mode(service).replace("_", " "),
        "Replicas": format_replicas(service, status),
        "Update Status": _update(service),
        "Update Config": _rollout(spec, "update"),
        "Rollback Config": _rollout(spec, "rollback"),
        "Container": {
            "Image": container.image,
            "Command": " ".join(container.command),
            "Args": list(container.args),
            "Env": list(container.env),
            "Dir": container.dir,
            "User": container.user,
        },
        "Placement": {
            "Constraints": list(spec.task.placement.constraints),
            "Preferences": [
                f"spread={one.spread.spread_descriptor}" for one in spec.task.placement.preferences
            ],
            "Most per Node": spec.task.placement.max_replicas or None,
        },
        "Reservations": _resources(spec.task.resources.reservations),
        "Limits": _resources(spec.task.resources.limits),
        "Networks": [one.target for one in spec.task.networks],
        "Ports": {
            port.name or f"port {port.target_port}": _port(port) for port in service.endpoint.ports
        },
        "Mounts": [
            f"{enum_name(api.Mount.Type, one.type).lower()} {one.source}:{one.target}"
            f"{' read-only' if one.readonly else ''}"
            for one in container.mounts
        ],
        "Secrets": [f"{one.secret_name}:{one.file.name}" for one in container.secrets],
        "Configs": [f"{one.config_name}:{one.file.name}" for one in container.configs],
        "Log Driver": spec.task.log_driver.name,
    }


def _update(service: api.Service) -> dict[str, Any] | None:
    if not service.HasField("update_status"):
        return None
    status = service.update_status
    return {
        "State": color_state(enum_name(_State, status.state)),
        "Started": format_age(status.started_at),
        "Completed": format_age(status.completed_at),
        "Message": status.message,
    }


def _rollout(spec: api.ServiceSpec, kind: str) -> dict[str, Any] | None:
    if not spec.HasField(kind):  # type: ignore[arg-type]
        return None
    config: api.UpdateConfig = getattr(spec, kind)
    return {
        "Parallelism": config.parallelism or "all at once",
        "Delay": f"{seconds(config.delay):g} s",
        "Monitor": f"{seconds(config.monitor):g} s" if config.HasField("monitor") else "5 s",
        "Max failure ratio": f"{config.max_failure_ratio:g}",
        "On failure": enum_label(api.UpdateConfig.FailureAction, config.failure_action),
        "Order": enum_label(api.UpdateConfig.UpdateOrder, config.order),
    }


def _resources(one: api.Resources) -> dict[str, Any]:
    return {
        "CPU": f"{one.nano_cpus / _NANO:g}" if one.nano_cpus else "",
        "Memory": format_size(one.memory_bytes) if one.memory_bytes else "",
    }


def _port(port: api.PortConfig) -> str:
    mode = enum_name(api.PortConfig.PublishMode, port.publish_mode).lower()
    return f"{port.published_port or 'any'}->{port.target_port}/{protocol_name(port)} ({mode})"
