"""Rewrite the paths of an included or extended file, so that they start at the main project."""

import os
from collections.abc import Mapping
from dataclasses import replace
from typing import Any, Final

from swarmd.api import images
from swarmd.ctl.compose.service_options import DEFAULTS_KEY, find_options, has_artifact
from swarmd.rules.releases import artifact_sources

_BASE: Final = "x-base"
"""In a service: the directory of the file that has set its `working_dir`."""


def join(directory: str, path: str) -> str:
    """Prefix a relative path with a directory, which is empty for the main project."""
    if not directory or path.startswith(("/", "~", "\\\\")) or path[1:2] == ":":
        return path
    return os.path.normpath(f"{directory}/{path}")


def rebase(project: Mapping[str, Any], directory: str) -> None:
    """Prefix the paths of a canonical file. `finish` must follow for each merged service."""
    artifacts = [(project.get(DEFAULTS_KEY, {}), "artifact")]
    for service in project.get("services", {}).values():
        for entry in service.get("env_file", ()):
            entry["path"] = join(directory, entry["path"])
        for volume in service.get("volumes", ()):
            if volume["type"] == "bind" and volume.get("source"):
                volume["source"] = join(directory, volume["source"])
        artifacts += (item[1:] for item in find_options(service) if item[0] == "artifact")
        if "working_dir" in service:
            service[_BASE] = directory
    for mapping, key in artifacts:
        if directory and mapping.get(key):
            mapping[key] = _rebase_artifact(mapping[key], directory)
    for definition in (*project.get("secrets", {}).values(), *project.get("configs", {}).values()):
        if "file" in definition:
            definition["file"] = join(directory, definition["file"])


def finish(service: dict[str, Any]) -> None:
    """Prefix `working_dir`, unless it is inside a container or an artifact."""
    directory, text = service.pop(_BASE, ""), service.get("working_dir", "")
    is_local = images.is_host(service.get("image", "")) and not has_artifact(service)
    if is_local and artifact_sources.is_inner_directory(text):
        service["working_dir"] = join(directory, text)


def _rebase_artifact(text: str, directory: str) -> str:
    try:
        source = artifact_sources.parse(text)
    except ValueError:
        return text  # reported with the service's other options
    if not source.is_local:
        return text
    return str(replace(source, location=join(directory, source.location)))
