"""A project as a stack: the objects to create, and what this cluster cannot provide (pure)."""

from collections.abc import Iterator
from dataclasses import dataclass
from typing import Final

from swarmd import api
from swarmd.api import dependencies, labels, options, service_warnings
from swarmd.api.placement_keys import find_mistakes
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
from swarmd.ctl.compose.services import NAME, NAME_RULE, service_spec, working_dir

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


def build_stack(name: str, project: Project, around: LoadContext) -> Stack:
    """Build the stack; raises ComposeError for what could not work on any cluster."""
    if not name.strip(" \t\r\n\"'") or not name.isprintable():
        raise ComposeError(f"{excerpt(name)!r} is not a valid stack name")
    if not NAME.fullmatch(f"{name}_a"):  # no service could be called after it
        raise ComposeError(f"{excerpt(name)!r} is not a valid stack name: {NAME_RULE}")
    with add_dotenv_hint(around):
        try:
            return _stack(name, project, around)
        except ComposeError as error:
            raise project.locate(error) from error


def _stack(name: str, project: Project, around: LoadContext) -> Stack:
    services: dict[str, api.ServiceSpec] = {}
    warnings: list[ComposeError] = []
    for key, service in sorted(project.section("services").items()):
        spec, port_warnings = service_spec(name, key, service, project, around)
        services[spec.annotations.name] = spec
        warnings += (ComposeError(text, ("services", key, "ports")) for text in port_warnings)
        warnings += (
            ComposeError(text, ("services", key)) for text in service_warnings.of_spec(spec)
        )
    if not services:
        raise ComposeError("there is no service in it")
    found = resolve_dependencies(project.section("services"))
    for one, wanted in found.conditions.items():
        if wanted:
            spec = services[f"{name}_{one}"]
            in_stack = {f"{name}_{other}": how for other, how in wanted.items()}
            merged = {**in_stack, **options.of_service(spec).depends_on}
            spec.annotations.labels[labels.DEPENDS_ON] = dependencies.to_label(merged)
    return Stack(
        name=name,
        services={title: services[title] for title in (f"{name}_{one}" for one in found.order)},
        networks=network_specs(name, project, around),
        secrets=payload_specs("secret", name, project, around),
        configs=payload_specs("config", name, project, around),
        external={kind: external_names(kind, name, project, around) for kind in _KINDS},
        restarted_with={
            f"{name}_{one}": {f"{name}_{other}" for other in others}
            for one, others in found.restarted_with.items()
        },
        notices=(
            *project.notices,
            *found.notices,
            *_notices(name, project, around),
            *_surprises(name, project, services, around),
            *(
                str(project.locate(warning))
                for warning in (*warnings, *ignored.find_warnings(name, project, around))
            ),
        ),
    )


def _surprises(
    stack: str, project: Project, services: dict[str, api.ServiceSpec], around: LoadContext
) -> Iterator[str]:
    """Warnings about settings that have another effect than the file suggests."""
    for name, service in project.section("services").items():
        given = service.get("working_dir", "")
        if (found := working_dir(service, around)) != given:
            place: KeyPath = ("services", name, "working_dir")
            yield str(project.locate(ComposeError(f'"{excerpt(given)}" is {found} here', place)))
        for kind, index, doubt in find_mistakes(services[f"{stack}_{name}"].task.placement):
            place = ("services", name, "deploy", "placement", kind, index)
            yield str(project.locate(ComposeError(doubt, place)))


def _notices(stack: str, project: Project, around: LoadContext) -> Iterator[str]:
    """Warnings about features that this cluster does not have."""
    section = project.section("networks")
    titles = [full_name(stack, name, section) for name in used_networks(project, around)]
    titles = [one for one in titles if one not in PREDEFINED]
    if titles and not around.has_overlay:
        yield (
            f"there is no network driver: no task is attached to {', '.join(titles)}; containers "
            "are on their engine's default network, host processes on the host's"
        )
