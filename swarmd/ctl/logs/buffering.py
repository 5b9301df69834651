"""Explain the empty log of a Python program, which buffers its output if that is a pipe."""

import re
from collections.abc import Collection
from typing import Final

import click

from swarmd import api
from swarmd.ctl.client.connection import Control
from swarmd.ctl.client.reconnection import optional
from swarmd.ctl.client.resolve import list_all
from swarmd.ctl.logs.sources import has_lines
from swarmd.rules.display import words
from swarmd.rules.program_names import name_of

_PYTHON: Final = re.compile(
    r"(?<![\w.-])(python[\d.]*|gunicorn|uvicorn|celery|flask|rq|django-admin)(?![\w/.-])|\.py\b"
)
_MAX_PROBES: Final = 10


async def suggest_unbuffered(control: Control, service_ids: Collection[str]) -> bool:
    """Name the Python programs that have no output, and return whether there are any."""
    suspects = [
        service
        for service in await list_all(control, "service")
        if service.id in service_ids and _may_buffer(service.spec.task.container)
    ]
    silent = []
    for service in suspects[:_MAX_PROBES]:
        with optional():  # the request for the logs reports a node that is down
            if not await has_lines(control, api.LogSelector(service_ids=[service.id])):
                silent.append(name_of(service))
    if silent:
        click.echo(
            f"no output from {words.listed(silent)}: Python buffers it, unless you set"
            " PYTHONUNBUFFERED=1 in the program's environment",
            err=True,
        )
    return bool(silent)


def _may_buffer(container: api.ContainerSpec) -> bool:
    line = [*container.command, *container.args]
    is_set = any(entry.startswith("PYTHONUNBUFFERED=") for entry in container.env) or "-u" in line
    return not is_set and bool(_PYTHON.search(" ".join([container.image, *line])))
