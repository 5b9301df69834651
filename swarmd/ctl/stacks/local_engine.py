"""Query the Docker Engine on the client's host."""

import contextlib
import os
from collections.abc import Callable
from pathlib import Path
from typing import Any, Final, TypeVar

_T = TypeVar("_T")
_UNIX: Final = "unix://"
_TIMEOUT_SECONDS: Final = 5


def query(find: Callable[[Any], set[_T]]) -> set[_T]:
    """Return the items that `find` selects with a client, or none without an engine. Blocks."""
    address = os.environ.get("DOCKER_HOST") or f"{_UNIX}/var/run/docker.sock"
    if not (address.startswith(_UNIX) and Path(address.removeprefix(_UNIX)).exists()):
        return set()
    import docker  # noqa: PLC0415 - deferred for startup time

    # A user without access to the engine has not created an image or a volume with it either.
    with (
        contextlib.suppress(docker.errors.DockerException, OSError),
        docker.APIClient(address, version="auto", timeout=_TIMEOUT_SECONDS) as client,
    ):
        return find(client)
    return set()
