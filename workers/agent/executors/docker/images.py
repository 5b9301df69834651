"""Pull task images.

If a pull fails but the image exists locally, the failure is only logged, so that a registry outage
does not prevent the task from starting.
"""

import asyncio
import base64
import binascii
import json
import os
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Any, Final

from docker.utils import parse_repository_tag

from swarmd.common.logs import fields, get_logger
from swarmd.errors import SwarmError
from swarmd.features import registry_login
from swarmd.features.artifacts.limits import NoSpaceError
from workers.agent.executors.docker.container import is_image_id
from workers.agent.executors.docker.engine import Engine
from workers.agent.executors.docker.stream import json_lines
from workers.agent.executors.errors import ExecutorError, GoneError, RejectedError, TemporaryError

log = get_logger(__name__)

_OFFLINE: Final = "DOCKER_SERVICE_PREFER_OFFLINE_IMAGE"  # The same variable as in Docker Engine.


async def needs_pull(engine: Engine, image: str) -> bool:
    """Return False if pulls are disabled, or if a pull could not change the image."""
    if is_image_id(image) or os.environ.get(_OFFLINE) == "1":
        return False
    return not ("@" in image and await _exists_locally(engine, image))


async def pull(
    engine: Engine,
    image: str,
    registry_auth: str,
    with_room: Callable[[Callable[[], Awaitable[None]]], Awaitable[None]],
) -> bool:
    """Pull an image, and return False if a local copy is used. Raise RejectedError without one."""
    try:
        await with_room(partial(_pull, engine, image, registry_auth))
    except TemporaryError:
        raise
    except (ExecutorError, NoSpaceError) as error:
        if not await _exists_locally(engine, image):
            raise RejectedError(f"image: {image}: {error}") from error
        log.warning(
            "cannot pull the image: using the local copy", extra=fields(image=image, reason=error)
        )
        return False
    return True


async def _exists_locally(engine: Engine, image: str) -> bool:
    try:
        await engine.call(lambda client: client.inspect_image(image))  # type: ignore[no-untyped-call]
    except GoneError:
        return False
    return True


async def _pull(engine: Engine, image: str, registry_auth: str) -> None:
    repository, tag = parse_repository_tag(image)
    header = registry_auth or await asyncio.to_thread(_node_auth, repository)
    failure = ""
    chunks = engine.stream(
        "POST",
        "/images/create",
        params={"fromImage": repository, "tag": tag or "latest"},
        headers={"X-Registry-Auth": _validate_auth(header)} if header else {},
    )
    async for message in json_lines(chunks):
        # `error` is deprecated in favor of `errorDetail`. Older engines send both.
        detail = message.get("errorDetail") or {}
        failure = detail.get("message") or message.get("error") or failure
        log.debug("pulling", extra=fields(image=image, status=message.get("status", "")))
    if "no space left on device" in failure:  # The engine reports no error code.
        raise NoSpaceError(failure)
    if failure:
        raise ExecutorError(failure)


def _node_auth(repository: str) -> str:
    """Return the auth header from this node's Docker configuration, or an empty string."""
    try:
        return registry_login.header(repository)
    except SwarmError as error:
        log.warning("cannot use Docker's client configuration", extra=fields(reason=error))
        return ""


def _validate_auth(header: str) -> str:
    """Return the header if it is a JSON object in URL-safe base64, or raise RejectedError."""
    try:
        auth: Any = json.loads(base64.urlsafe_b64decode(header + "=" * (-len(header) % 4)))
    except (binascii.Error, ValueError) as error:
        raise RejectedError("pull_options.registry_auth: invalid base64 or JSON") from error
    if not isinstance(auth, dict):
        raise RejectedError("pull_options.registry_auth: must be a JSON object")
    return header
