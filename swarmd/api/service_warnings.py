"""Warnings about settings that are valid but have no effect on a service (pure).

swarmctl, Compose files and the Engine API all report them.
"""

from collections.abc import Iterator

from swarmd import api
from swarmd.api import images, labels, listening, options
from swarmd.api.options import Scope


def of_spec(spec: api.ServiceSpec) -> list[str]:
    """Return one message for each setting that is ignored."""
    return [*_labels(spec), *_options(spec), *_bind_addresses(spec)]


def _labels(spec: api.ServiceSpec) -> Iterator[str]:
    service, container = spec.annotations.labels, spec.task.container.labels
    for label in sorted({*service, *container}):
        option = options.BY_LABEL.get(label)
        if option is None:
            if label.lower().startswith(options.PREFIX):
                yield f"unknown option {label} is ignored{options.suggestion(label)}"
        elif not (service.get(label) or container.get(label)):
            yield f"{label} is ignored because its value is empty"
        elif not container.get(label) or container[label] == service.get(label):
            continue
        elif option.scope is not Scope.PROCESS:
            yield (
                f"{label} is ignored as a container label; set it as a service label"
                " (--label, or deploy.labels in a Compose file)"
            )
        elif label in service:
            yield (
                f"service label {label} is ignored because a container label overrides it;"
                f" use {option.flag} to replace both"
            )


def _options(spec: api.ServiceSpec) -> Iterator[str]:
    yield from map(str, options.errors(spec))
    values = options.of_service(spec)
    for option in options.in_use(values):
        name = f"{option.label} ({option.flag})"
        if option.scope is Scope.PROCESS and not images.is_host(spec.task.container.image):
            yield f"{name} is ignored: it only applies to host processes"
        elif option.requires and not getattr(values, option.requires):
            yield f"{name} is ignored without {options.OPTIONS[option.requires].label}"


def _bind_addresses(spec: api.ServiceSpec) -> Iterator[str]:
    ports = {listening.key(port): port for port in spec.endpoint.ports}
    for key, address in options.of_service(spec).listen.items():
        if key not in ports:
            yield f"{labels.LISTEN} is ignored for port {key}, which the service does not publish"
        elif ports[key].publish_mode == api.PortConfig.PublishMode.HOST and images.is_host(
            spec.task.container.image
        ):
            yield (
                f"port {key} is not restricted to {address}: in host mode, a host process opens"
                " the port itself, so configure the address in the program"
            )
