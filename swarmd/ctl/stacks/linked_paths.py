"""Replace the services that reach a release through a link, whose path stays the same."""

import re
from pathlib import Path

from swarmd import api
from swarmd.api import images
from swarmd.ctl import release_links
from swarmd.ctl.compose.stack import Stack
from swarmd.ctl.stacks.sources import as_text
from swarmd.rules import labels


def label_services(stack: Stack, directory: Path) -> None:
    """Add the state of the project's link to each service that names that link.

    The link's time is a part of it, because a rollback restores the label but not the link.
    """
    real = release_links.resolve(directory)
    links = [
        *release_links.find_links(real),
        *([directory] if directory.is_symlink() else []),
        *(path for path in directory.parents if path.name == release_links.CURRENT),
    ]
    for link in filter(Path.is_symlink, links):
        for spec in stack.services.values():
            if _names(spec.task.container, link):
                state = f"{as_text(real)}@{link.lstat().st_mtime_ns}"
                spec.task.container.labels[labels.RELEASE_LINK] = state


def _names(container: api.ContainerSpec, link: Path) -> bool:
    texts = [mount.source for mount in container.mounts]
    if images.is_host(container.image):
        texts += (container.dir, *container.command, *container.args)
    return any(re.search(rf"{re.escape(str(link))}(?![\w.-])", text) for text in texts)
