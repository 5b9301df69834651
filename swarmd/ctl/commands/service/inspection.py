"""The `swarmctl service inspect` command."""

from typing import Any

import click

from swarmd import api
from swarmd.api import services
from swarmd.api.enums import enum_name
from swarmd.api.times import seconds
from swarmd.ctl.client.connection import Control, with_control
from swarmd.ctl.client.resolve import list_tasks, resolve
from swarmd.ctl.command_line.click_extensions import SwarmCommand
from swarmd.ctl.commands.service.listing import get_task_counts
from swarmd.ctl.commands.task import show_task_summary
from swarmd.ctl.completion import name_arguments
from swarmd.ctl.output.formats import inspect_format_option, show_objects
from swarmd.ctl.output.render import color_state, format_age, format_size, show_details
from swarmd.ctl.views import states
from swarmd.ctl.views.rows import format_replicas, protocol_name
from swarmd.features.docker_json.enums import enum_label

_NANO = 10**9
_State = api.UpdateStatus.UpdateState


@click.command(
    cls=SwarmCommand,
    examples="""
    swarmctl service inspect web
    swarmctl service inspect --format '{{.Spec.Mode.Replicated.Replicas}}' web
    """,
)
@click.argument("names", metavar="SERVICE...", **name_arguments("service"))
@click.option("-a", "--all", "all_tasks", is_flag=True, help="Include stopped tasks")
@inspect_format_option
@with_control
async def inspect(
    control: Control, names: tuple[str, ...], all_tasks: bool, output_format: str, pretty: bool
) -> None:
    """Show the details of services"""
    selected = [await resolve(control, "service", name) for name in names]
    if not pretty and output_format != "pretty":
        show_objects(output_format, selected)
        return
    counts = await get_task_counts(control, [service.id for service in selected])
    for service in selected:
        show_details(
            {
                **service_details(service, counts.get(service.id)),
                "State": states.describe(await states.get_state(control, service.id)),
            }
        )
        tasks = await list_tasks(control, service_ids=[service.id])
        if tasks:
            click.echo()
            list_command = f"swarmctl service ps {service.spec.annotations.name}"
            await show_task_summary(control, tasks, list_command, all_tasks=all_tasks)


def service_details(service: api.Service, status: Any | None) -> dict[str, Any]:
    """Return the service's fields and sections for `show_details`."""
    spec, container = service.spec, service.spec.task.container
    return {
        "ID": service.id,
        "Name": spec.annotations.name,
        "Labels": dict(sorted(spec.annotations.labels.items())),
        "Mode": services.mode(service).replace("_", " "),
        "Replicas": format_replicas(service, status),
        "Update Status": _update_status_section(service),
        "Update Config": _update_config_section(spec, "update"),
        "Rollback Config": _update_config_section(spec, "rollback"),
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
                f"spread={preference.spread.spread_descriptor}"
                for preference in spec.task.placement.preferences
            ],
            "Max Replicas per Node": spec.task.placement.max_replicas or None,
        },
        "Reservations": _resources_section(spec.task.resources.reservations),
        "Limits": _resources_section(spec.task.resources.limits),
        "Networks": [attachment.target for attachment in spec.task.networks],
        "Ports": {
            port.name or f"port {port.target_port}": _format_port(port)
            for port in service.endpoint.ports
        },
        "Mounts": [
            f"{enum_name(api.Mount.Type, mount.type).lower()} {mount.source}:{mount.target}"
            f"{' read-only' if mount.readonly else ''}"
            for mount in container.mounts
        ],
        "Secrets": [f"{ref.secret_name}:{ref.file.name}" for ref in container.secrets],
        "Configs": [f"{ref.config_name}:{ref.file.name}" for ref in container.configs],
        "Log Driver": spec.task.log_driver.name,
    }


def _update_status_section(service: api.Service) -> dict[str, Any] | None:
    if not service.HasField("update_status"):
        return None
    status = service.update_status
    return {
        "State": color_state(enum_name(_State, status.state)),
        "Started": format_age(status.started_at),
        "Completed": format_age(status.completed_at),
        "Message": status.message,
    }


def _update_config_section(spec: api.ServiceSpec, kind: str) -> dict[str, Any] | None:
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


def _resources_section(resources: api.Resources) -> dict[str, Any]:
    return {
        "CPU": f"{resources.nano_cpus / _NANO:g}" if resources.nano_cpus else "",
        "Memory": format_size(resources.memory_bytes) if resources.memory_bytes else "",
    }


def _format_port(port: api.PortConfig) -> str:
    mode = enum_name(api.PortConfig.PublishMode, port.publish_mode).lower()
    return f"{port.published_port or 'any'}->{port.target_port}/{protocol_name(port)} ({mode})"
