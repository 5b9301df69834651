"""Recognize a `service create` whose command was meant to run as it does in the shell."""

import os
import shutil

from swarmd import api
from swarmd.api import images, nodes
from swarmd.ctl.client.connection import Control
from swarmd.ctl.client.resolve import list_all
from swarmd.rules.scheduling import engines
from swarmd.rules.settings import options


async def suggest(control: Control, spec: api.ServiceSpec) -> list[str]:
    """Return a warning if the command line probably lacks `host` or --workdir."""
    container = spec.task.container
    if control.settings.hosts:
        return []
    if images.is_host(container.image):
        has_directory = container.dir or options.of_service(spec).artifact
        files = [arg for arg in container.args[1:2] if arg[:1] != "/" and os.access(arg, os.R_OK)]
        return [
            f"the program runs in /, so {name} needs --workdir ."
            for name in files
            if not has_directory
        ]
    if shutil.which(container.image) and not any(
        nodes.has_engine(node, engines.EngineKind.DOCKER) or nodes.is_foreign(node)
        for node in await list_all(control, "node")
    ):
        return [
            f"{container.image} is taken for an image: to run the program, put `host` before it"
        ]
    return []
