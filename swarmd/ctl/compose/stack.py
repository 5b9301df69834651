"""Convert a Compose project to the objects of a stack, with warnings about its settings."""

from collections.abc import Iterator
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final

from swarmd import api
from swarmd.common.text import NAME, NAME_RULE
from swarmd.ctl.compose import ignored
from swarmd.ctl.compose.dependencies import resolve_dependencies
from swarmd.ctl.compose.dotenv import add_dotenv_hint
from swarmd.ctl.compose.errors import ComposeError, KeyPath, excerpt
from swarmd.ctl.compose.objects import (
    PREDEFINED,
    external_names,
    full_name,
    network_specs,
    payload_specs,
    used_networks,
)
from swarmd.ctl.compose.project import LoadContext, Project
from swarmd.ctl.compose.services import apply_defaults, has_build, service_spec, working_dir
from swarmd.errors import InvalidArgumentError
from swarmd.rules import labels
from swarmd.rules.lifecycle import dependencies
from swarmd.rules.networking import routing_mesh
from swarmd.rules.runtime import replica_data, secret_env
from swarmd.rules.scheduling.placement_keys import find_mistakes
from swarmd.rules.settings import options, service_warnings
from swarmd.rules.settings.spec_defaults import TIME_ZONE, USER, Setting

_KINDS: Final = ("network", "secret", "config")


@dataclass(frozen=True, slots=True)
class Stack:
    """The specs by full name, the external objects they need, and warnings."""

    name: str
    services: dict[str, api.ServiceSpec]
    networks: dict[str, api.NetworkSpec]
    secrets: dict[str, api.SecretSpec]
    configs: dict[str, api.ConfigSpec]
    external: dict[str, list[str]]
    restarted_with: dict[str, set[str]]
    """For each service, the dependencies whose update restarts it."""
    notices: tuple[str, ...]
    placeholders: dict[str, str] = field(default_factory=dict, repr=False)
    """The `${NAME}` reference for each substituted value."""
    built: frozenset[str] = frozenset()
    """The services that have a `build` section."""
    defaulted: dict[str, list[Setting]] = field(default_factory=dict)
    """For each service, the settings that its files leave to a default."""
    private_files: tuple[Path, ...] = ()
    """The files of secrets and variables, which no artifact contains."""
    inactive: tuple[str, ...] = ()
    """The services of inactive profiles, which a deployment leaves alone."""


def build_stack(name: str, project: Project, context: LoadContext) -> Stack:
    """Build the stack. Raise ComposeError for settings that are invalid on any cluster."""
    if not name.strip(" \t\r\n\"'") or not name.isprintable():
        raise ComposeError(f"{excerpt(name)!r} is not a valid stack name")
    if not NAME.fullmatch(f"{name}_a"):  # the stack name must be a valid service name prefix
        raise ComposeError(f"{excerpt(name)!r} is not a valid stack name: {NAME_RULE}")
    with add_dotenv_hint(context):
        try:
            return _build(name, project, context)
        except ComposeError as error:
            raise project.locate(error) from error


def _build(name: str, project: Project, context: LoadContext) -> Stack:
    services: dict[str, api.ServiceSpec] = {}
    defaulted: dict[str, list[Setting]] = {}
    warnings: list[ComposeError] = []
    for key, service in sorted(project.section("services").items()):
        spec, port_warnings = service_spec(name, key, service, project, context)
        services[spec.annotations.name] = spec
        if replica := options.of_service(spec).data_from:
            if replica.partition(".")[0] not in project.section("services"):
                message = f"data_from: {replica.partition('.')[0]} is not a service of this file"
                raise ComposeError(message, ("services", key))
            options.set_option(spec, options.OPTIONS["data_from"], f"{name}_{replica}")
        if data_name := options.of_service(spec).data_name:
            options.set_option(spec, options.OPTIONS["data_name"], f"{name}_{data_name}")
        defaulted[spec.annotations.name] = apply_defaults(spec, service, context, ("services", key))
        warnings += (ComposeError(text, ("services", key, "ports")) for text in port_warnings)
        has_default_zone = TIME_ZONE in defaulted[spec.annotations.name]
        warnings += (
            ComposeError(text, ("services", key))
            for text in service_warnings.of_spec(spec, has_default_zone=has_default_zone)
        )
    if not services:
        raise ComposeError("no services are defined")
    _check_unique_domains(name, services)
    graph = resolve_dependencies(project.section("services"))
    for key, conditions in graph.conditions.items():
        if conditions:
            spec = services[f"{name}_{key}"]
            in_stack = {f"{name}_{other}": condition for other, condition in conditions.items()}
            merged = {**in_stack, **options.of_service(spec).depends_on}
            spec.annotations.labels[labels.DEPENDS_ON] = dependencies.to_label(merged)
    _run_awaited_once(services)
    _inherit_users(services, defaulted)
    secrets = payload_specs("secret", name, project, context)
    for key in graph.order:
        _check_secret_variables(services[f"{name}_{key}"], secrets, ("services", key))
    return Stack(
        name=name,
        services={
            service_name: services[service_name]
            for service_name in (f"{name}_{key}" for key in graph.order)
        },
        networks=network_specs(name, project, context),
        secrets=secrets,
        configs=payload_specs("config", name, project, context),
        external={kind: external_names(kind, name, project, context) for kind in _KINDS},
        restarted_with={
            f"{name}_{key}": {f"{name}_{other}" for other in others}
            for key, others in graph.restarted_with.items()
        },
        defaulted=defaulted,
        placeholders=project.placeholders(),
        built=frozenset(f"{name}_{key}" for key in graph.order if has_build(key, project)),
        private_files=_private_files(project, context),
        inactive=tuple(f"{name}_{key}" for key in project.inactive),
        notices=(
            *project.notices,
            *graph.notices,
            *_network_warnings(name, project, context),
            *_service_warnings(name, project, services, context),
            *(
                str(project.locate(warning))
                for warning in (*warnings, *ignored.find_warnings(name, project, context))
            ),
        ),
    )


def _private_files(project: Project, context: LoadContext) -> tuple[Path, ...]:
    """Return the files that a project declares as secrets or env files."""
    secrets = project.section("secrets").values()
    return *project.env_files, *(context.path(item["file"]) for item in secrets if "file" in item)


def _inherit_users(
    services: dict[str, api.ServiceSpec], defaulted: dict[str, list[Setting]]
) -> None:
    """Run each `data_from` job without a user as its service's. No stack keeps this default."""
    for name, spec in services.items():
        if not USER.read(spec) and (user := replica_data.followed_user(spec, services.values())):
            USER.write(spec, user)
            defaulted[name].append(USER._replace(name="followed_user"))


def _run_awaited_once(services: dict[str, api.ServiceSpec]) -> None:
    """Give Compose's default, `restart: "no"`, to the services that have to complete."""
    for name in dependencies.awaited(api.Service(spec=spec) for spec in services.values()):
        spec = services.get(name)
        if spec and spec.HasField("replicated") and not spec.task.HasField("restart"):
            spec.task.restart.condition = api.RestartPolicy.NONE


def _check_secret_variables(
    spec: api.ServiceSpec, secrets: dict[str, api.SecretSpec], key_path: KeyPath
) -> None:
    """Refuse an invalid value before it is stored. The manager checks external secrets."""
    try:
        secret_env.check_spec(spec, lambda item: secrets.get(item.secret_name, api.SecretSpec()))
    except InvalidArgumentError as error:
        raise ComposeError(str(error), key_path) from error


def _check_unique_domains(stack: str, services: dict[str, api.ServiceSpec]) -> None:
    owners: dict[str, str] = {}
    for name, spec in services.items():
        key = name.removeprefix(f"{stack}_")
        for domain in options.of_service(spec).domains:
            if owners.setdefault(domain, key) != key:
                message = f"service {owners[domain]} also has the domain {domain}: remove one entry"
                raise ComposeError(message, ("services", key))


def _service_warnings(
    stack: str, project: Project, services: dict[str, api.ServiceSpec], context: LoadContext
) -> Iterator[str]:
    """Yield warnings about settings whose effect may be unexpected."""
    for name, service in project.section("services").items():
        configured = service.get("working_dir", "")
        resolved = working_dir(service, context)
        if resolved != configured and resolved.startswith("/") and not context.is_only_node:
            key_path: KeyPath = ("services", name, "working_dir")
            yield str(
                project.locate(
                    ComposeError(f'"{excerpt(configured)}" resolves to {resolved}', key_path)
                )
            )
        for kind, index, message in find_mistakes(services[f"{stack}_{name}"].task.placement):
            key_path = ("services", name, "deploy", "placement", kind, index)
            yield str(project.locate(ComposeError(message, key_path)))


def _network_warnings(stack: str, project: Project, context: LoadContext) -> Iterator[str]:
    """Yield a warning if the stack uses networks but the cluster has no overlay driver."""
    section = project.section("networks")
    networks = [full_name(stack, name, section) for name in used_networks(project, context)]
    networks = [name for name in networks if name not in PREDEFINED]
    if networks and not context.has_overlay:
        yield routing_mesh.no_driver_warning(networks)
