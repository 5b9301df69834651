"""Serialize a project for `stack config`. Loading the output produces the same project."""

import copy
from typing import Any

import yaml

from swarmd.ctl.compose import artifacts, service_options
from swarmd.ctl.compose.mounts import absolute_path
from swarmd.ctl.compose.project import LoadContext
from swarmd.ctl.compose.services import working_dir
from swarmd.ctl.compose.yaml_reader import Octal, resolve_scalar


class _Dumper(yaml.SafeDumper):
    """A dumper that emits no aliases and quotes strings that would be read as another type."""

    def ignore_aliases(self, data: Any) -> bool:  # noqa: ARG002 - required by PyYAML
        return True


def _represent_string(dumper: yaml.SafeDumper, text: str) -> yaml.ScalarNode:
    style = None if isinstance(resolve_scalar(text), str) else "'"
    if "\n" in text:
        style = "|"
    if not text.replace("\n", "").isprintable():  # YAML would fold Unicode line breaks
        style = '"'
    return dumper.represent_scalar("tag:yaml.org,2002:str", text, style=style)


_Dumper.add_representer(str, _represent_string)
_Dumper.add_representer(Octal, yaml.SafeDumper.represent_int)


def write(value: dict[str, Any], *, escape: bool = True, sort: bool = True) -> str:
    """Serialize a project as YAML. With `escape`, double each `$` to prevent interpolation."""
    return yaml.dump(
        _escape_dollars(value) if escape else value,
        Dumper=_Dumper,
        allow_unicode=True,
        width=10_000,
        sort_keys=sort,
    )


def with_absolute_paths(value: dict[str, Any], context: LoadContext) -> dict[str, Any]:
    """Return a copy of the project with absolute paths, for use from another directory."""
    result = copy.deepcopy(value)
    for service in result.get("services", {}).values():
        if "image" in service and "working_dir" in service:
            service["working_dir"] = working_dir(service, context)
        if "artifact" in (extension := service.get(service_options.KEY) or {}):
            extension["artifact"] = artifacts.with_absolute_path(extension["artifact"], context)
        for volume in service.get("volumes", ()):
            if volume.get("type") == "bind" and "source" in volume:
                volume["source"] = absolute_path(volume["source"], context)
    for section in ("secrets", "configs"):
        for definition in result.get(section, {}).values():
            if "file" in definition:
                definition["file"] = str(context.path(definition["file"]))
    return result


def _escape_dollars(value: Any) -> Any:
    if isinstance(value, str):
        return value.replace("$", "$$")
    if isinstance(value, dict):
        return {key: _escape_dollars(item) for key, item in value.items()}
    return [_escape_dollars(item) for item in value] if isinstance(value, list) else value
