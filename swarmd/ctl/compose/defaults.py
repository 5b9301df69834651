"""Apply `x-swarmd-defaults` to the host processes of a project."""

from collections.abc import Mapping
from typing import Any

from swarmd.api import images
from swarmd.ctl.compose.errors import ComposeError
from swarmd.ctl.compose.service_options import DEFAULTS_KEY, KEY, find_options
from swarmd.rules.settings.options import OPTIONS, InvalidOptionError


def hand_down(project: dict[str, Any]) -> None:
    """Move the defaults into each service. Those of a project that this one includes come first."""
    defaults = project.pop(DEFAULTS_KEY, {})
    for name, text in defaults.items():
        try:
            if text:
                OPTIONS[name].parse(text)
        except InvalidOptionError as error:
            raise ComposeError(str(error), (DEFAULTS_KEY, name)) from error
    for service in project.get("services", {}).values():
        service[DEFAULTS_KEY] = defaults | service.get(DEFAULTS_KEY, {})


def apply(project: dict[str, Any]) -> None:
    """Turn the defaults into options of the host processes, or raise ComposeError."""
    hand_down(project)
    for name, service in project.get("services", {}).items():
        defaults = {option: text for option, text in service.pop(DEFAULTS_KEY).items() if text}
        if defaults and images.is_host(service.get("image", "")):
            _apply_to_service(name, service, defaults)


def _apply_to_service(name: str, service: dict[str, Any], defaults: dict[str, str]) -> None:
    own: dict[str, str] = {}
    for option, mapping, key in find_options(service):
        own[option] = own.get(option) or mapping[key]
        if option in defaults and not mapping[key]:
            del mapping[key]
    values = defaults | own
    inherited = {
        option: text
        for option, text in defaults.items()
        if option not in own and _has_requirements(option, values)
    }
    has_data = _is_on("data_directory", values) or _is_on("data_name", values)
    if has_data and "artifact" in inherited:
        raise ComposeError(
            f"has a data directory, so it does not take the artifact from {DEFAULTS_KEY}. Set"
            f" `artifact` under its {KEY}: to the same value to restart it with each release,"
            ' or to "" to run without one',
            ("services", name),
        )
    if inherited:
        service.setdefault(KEY, {}).update(inherited)


def _has_requirements(name: str, values: Mapping[str, str]) -> bool:
    required = OPTIONS[name].requires
    return not required or (_is_on(required, values) and _has_requirements(required, values))


def _is_on(name: str, values: Mapping[str, str]) -> bool:
    try:
        return bool(values.get(name) and OPTIONS[name].parse(values[name]))
    except InvalidOptionError:
        return True  # reported with the service's other options
