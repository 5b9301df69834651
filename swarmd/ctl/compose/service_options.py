"""Service options in Compose files: the `x-swarmd` key and `swarmd.*` labels."""

from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from typing import Any, Final

from swarmd import api
from swarmd.ctl.compose.errors import ComposeError, KeyPath, excerpt
from swarmd.ctl.compose.validators import Diagnostics, Fields, Pairs, format_scalar
from swarmd.ctl.compose.yaml_reader import Octal
from swarmd.errors import InvalidArgumentError
from swarmd.rules import labels
from swarmd.rules.jobs import schedules
from swarmd.rules.networking import domains
from swarmd.rules.settings import options

KEY: Final = "x-swarmd"
DEFAULTS_KEY: Final = "x-swarmd-defaults"


@dataclass(frozen=True, slots=True)
class OptionValue:
    """The value of one option; its canonical form is the text of the label."""

    option: options.Option

    @property
    def expected(self) -> str:
        return self.option.type.metavar

    def read(self, value: Any, key_path: KeyPath, diagnostics: Diagnostics) -> str:  # noqa: ARG002
        kind = self.option.type
        if kind.switch and isinstance(value, bool):
            return kind.switch[value]
        if kind.is_octal and isinstance(value, Octal):
            return f"{value:03o}"
        if kind.is_mapping and isinstance(value, dict):
            value = [f"{k}={format_scalar(v, (*key_path, k)) or ''}" for k, v in value.items()]
        items = value if kind.is_list and isinstance(value, list) else [value]
        return ",".join(format_scalar(item, key_path) or "" for item in items)


class Labels(Pairs):
    """Labels, with options read by their types: YAML would turn `swarmd.umask: 027` into 23."""

    def read(
        self, value: Any, key_path: KeyPath, diagnostics: Diagnostics
    ) -> dict[str, str | None]:
        if isinstance(value, dict):
            value = value | {
                label: OptionValue(option).read(value[label], (*key_path, label), diagnostics)
                for label, option in options.BY_LABEL.items()
                if label in value
            }
        return super().read(value, key_path, diagnostics)


SCHEMA: Final = Fields(
    {name: OptionValue(option) for name, option in options.OPTIONS.items()}, nullable=True
)


def find_options(service: Mapping[str, Any]) -> Iterator[tuple[str, dict[str, str], str]]:
    """Yield the name of each option that a service sets, with the mapping and key that set it."""
    for name in list(service.get(KEY, {})):
        yield name, service[KEY], name
    for mapping in (service.get("labels", {}), service.get("deploy", {}).get("labels", {})):
        for label in [label for label in mapping if label in options.BY_LABEL]:
            yield options.BY_LABEL[label].name, mapping, label


def has_artifact(service: Mapping[str, Any]) -> bool:
    """Return whether the service has an artifact, as an option or as a label."""
    return any(name == "artifact" and mapping[key] for name, mapping, key in find_options(service))


def merge_mappings(base: Mapping[str, str], override: Mapping[str, str]) -> dict[str, str]:
    """Join the mappings that two files set. A later key applies, and an empty value clears all."""
    return {
        name: f"{base[name]},{text}"
        for name, text in override.items()
        if options.OPTIONS[name].type.is_mapping and text and base.get(name)
    }


def apply(spec: api.ServiceSpec, service: Mapping[str, Any], key_path: KeyPath) -> None:
    """Set the labels for the service's `x-swarmd` key, and validate all of its options."""
    for name, text in service.get(KEY, {}).items():
        label = options.OPTIONS[name].label
        for source in (spec.annotations.labels, spec.task.container.labels):
            if source.get(label, text) != text:
                raise ComposeError(f"conflicts with the label {label}", (*key_path, KEY, name))
        if text or not options.OPTIONS[name].type.switch:
            spec.annotations.labels[label] = text
    try:
        options.check_spec(spec)
        schedules.check(spec, now=0)  # cron fields have no year, so any start time will do
    except options.InvalidOptionError as error:
        raise ComposeError(str(error), (*key_path, *_source(service, error.label))) from error


def resolve_domains(
    spec: api.ServiceSpec,
    service: Mapping[str, Any],
    secret_names: Mapping[str, str],
    key_path: KeyPath,
) -> None:
    """Validate the domains, and replace the key of the certificate with its secret's full name."""
    try:
        domains.check_spec(spec)
    except InvalidArgumentError as error:
        raise ComposeError(str(error), (*key_path, *_source(service, labels.DOMAINS))) from error
    if key := options.of_service(spec).domain_certificate:
        if key not in secret_names:
            raise ComposeError(
                f"secret {excerpt(key)} is not defined in the top-level secrets",
                (*key_path, *_source(service, labels.DOMAIN_CERTIFICATE)),
            )
        spec.annotations.labels[labels.DOMAIN_CERTIFICATE] = secret_names[key]


def _source(service: Mapping[str, Any], label: str) -> KeyPath:
    """Return the keys under which the service sets the label."""
    option = options.BY_LABEL.get(label)
    if option and option.name in service.get(KEY, {}):
        return (KEY, option.name)
    if label in service.get("deploy", {}).get("labels", {}):
        return ("deploy", "labels", label)
    return ("labels", label)
