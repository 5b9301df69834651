"""Writes a project as a compose file, for `stack config`; reading that gives the same (pure)."""

import copy
from typing import Any

import yaml

from swarmd.ctl.compose.mounts import absolute_path
from swarmd.ctl.compose.project import LoadContext
from swarmd.ctl.compose.services import working_dir
from swarmd.ctl.compose.yaml_reader import Octal, resolve_scalar


class _Dumper(yaml.SafeDumper):
    """Quotes text that reading.py would take for another type; writes no aliases."""

    def ignore_aliases(self, data: Any) -> bool:  # noqa: ARG002 - PyYAML's own signature
        return True


def _text(dumper: yaml.SafeDumper, text: str) -> yaml.ScalarNode:
    style = None if isinstance(resolve_scalar(text), str) else "'"
    if "\n" in text:
        style = "|"
    if not text.replace("\n", "").isprintable():  # line breaks of Unicode's, that YAML would fold
        style = '"'
    return dumper.represent_scalar("tag:yaml.org,2002:str", text, style=style)


_Dumper.add_representer(str, _text)
_Dumper.add_representer(Octal, yaml.SafeDumper.represent_int)


def write(value: dict[str, Any], *, escape: bool = True, sort: bool = True) -> str:
    """The project as YAML. Each $ is doubled, unless variables were not filled in."""
    return yaml.dump(
        _escaped(value) if escape else value,
        Dumper=_Dumper,
        allow_unicode=True,
        width=10_000,
        sort_keys=sort,
    )


def with_absolute_paths(value: dict[str, Any], around: LoadContext) -> dict[str, Any]:
    """The project with absolute paths, so that it can be used from another directory."""
    found = copy.deepcopy(value)
    for service in found.get("services", {}).values():
        if "image" in service and "working_dir" in service:
            service["working_dir"] = working_dir(service, around)
        for volume in service.get("volumes", ()):
            if volume.get("type") == "bind" and "source" in volume:
                volume["source"] = absolute_path(volume["source"], around)
    for section in ("secrets", "configs"):
        for one in found.get(section, {}).values():
            if "file" in one:
                one["file"] = str(around.path(one["file"]))
    return found


def _escaped(value: Any) -> Any:
    if isinstance(value, str):
        return value.replace("$", "$$")
    if isinstance(value, dict):
        return {key: _escaped(one) for key, one in value.items()}
    return [_escaped(one) for one in value] if isinstance(value, list) else value
