"""Find anonymous volumes in Docker's data directory, which also works while Docker is stopped."""

import json
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import Any

from swarmd import api
from swarmd.api import images, tasks
from swarmd.rules.runtime import anonymous_volumes


def find_losses(root: Path, selected: Iterable[api.Task]) -> list[str]:
    """Describe what the replacements of running tasks would lose, as far as this host can tell."""
    configs, losses = dict(_image_configs(root)), set()
    for task in filter(tasks.is_running, selected):
        container = root / "containers" / task.status.container.container_id / "config.v2.json"
        paths = list(anonymous_volumes.in_mounts(_read(container, "MountPoints").values()))
        if config := configs.get(images.identifier(task.spec.container.image)):
            paths += _read(config, "config").get("Volumes") or ()
        if loss := anonymous_volumes.describe_loss(task.spec, paths):
            losses.add(f"service {task.service_annotations.name} {loss}")
    return sorted(losses)


def _image_configs(root: Path) -> Iterator[tuple[str, Path]]:
    for index in root.glob("image/*/repositories.json"):
        for repository in _read(index, "Repositories").values():
            for name, image_id in repository.items():
                path = index.parent / "imagedb/content" / image_id.replace(":", "/")
                yield images.identifier(name), path


def _read(path: Path, key: str) -> dict[str, Any]:
    try:
        return dict(json.loads(path.read_bytes())[key])
    except (OSError, ValueError, LookupError, TypeError):
        return {}  # The container is on another host, or the source is not Docker's.
