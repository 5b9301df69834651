"""Tags pinned to what they mean now, as Docker's client does: app:latest@sha256:…

So a service never runs two versions under one name, and a rollback goes back. Where nobody can say
what a tag means, a warning says so, and it goes on: the image may be on the nodes alone.
"""

import asyncio
import os
import threading
from collections.abc import Callable, Iterable
from concurrent.futures import Future
from typing import TYPE_CHECKING, Final

import click

from swarmd import api
from swarmd.api import images
from swarmd.errors import SwarmError
from swarmd.registry_login import login as login_of

if TYPE_CHECKING:
    from swarmd.ctl.client.registry import ResolvedImage

RESOLVE_IMAGE_ENV: Final = "SWARM_RESOLVE_IMAGE"
"""always, changed or never: at a site without a registry, `never` saves the question."""
_FIRST_SECONDS: Final = 3.0  # until a first word; a name that no server knows takes far longer
_MORE_SECONDS: Final = 6.0  # for the rest; all images are asked for together
SpecChange = tuple[api.ServiceSpec, api.ServiceSpec | None]
"""A new spec, and the present one."""


def is_pinning_disabled() -> bool:
    """Whether the environment says that no registry is to be asked."""
    return os.environ.get(RESOLVE_IMAGE_ENV) == "never"


async def pin_images(pairs: Iterable[SpecChange]) -> None:
    """Pin the images of these specs, and say which could not be."""
    open_ones = [pair for pair in pairs if _is_open(pair[0].task.container.image)]
    known = {spec.task.container.image: _digest(spec, there) for spec, there in open_ones}
    answers = await asyncio.gather(*(_ask(image, digest) for image, digest in known.items()))
    found = dict(zip(known, answers, strict=True))
    said = [
        apply_lookup(spec, there, found[spec.task.container.image]) for spec, there in open_ones
    ]
    for line in dict.fromkeys(filter(None, said)):
        click.echo(f"Warning: {line}", err=True)


def _is_open(image: str) -> bool:
    """Whether a registry could resolve it."""
    is_named = images.image_name(image) is not None
    return is_named and not images.is_host(image) and not images.is_pinned(image)


def apply_lookup(
    spec: api.ServiceSpec, there: api.ServiceSpec | None, answer: "ResolvedImage | str"
) -> str:
    """Write what the registry said; or why it did not, which comes back as a line (pure)."""
    image = spec.task.container.image
    if isinstance(answer, str):
        if keep_digest(spec, there):
            return f"{answer}: {image} stays the one that it was"
        return f"{answer}: {image} is not pinned, and each node finds out itself what it means"
    if answer.digest == _digest(spec, there):
        keep_digest(spec, there)
        return ""
    spec.task.container.image = images.pinned(image, answer.digest)
    _replace_platforms(spec, [api.Platform(os=a, architecture=b) for a, b in answer.platforms])
    return ""


def keep_digest(spec: api.ServiceSpec, there: api.ServiceSpec | None) -> bool:
    """Leave the image as it is pinned, if it is and has the same name (pure)."""
    if there is None or not _digest(spec, there):
        return False
    spec.task.container.image = there.task.container.image
    _replace_platforms(spec, there.task.placement.platforms)
    return True


def _replace_platforms(spec: api.ServiceSpec, platforms: Iterable[api.Platform]) -> None:
    """Written only where they differ: to write none would set the placement."""
    wanted, there = list(platforms), spec.task.placement.platforms
    if wanted != list(there):
        del there[:]
        there.extend(wanted)


def _digest(spec: api.ServiceSpec, there: api.ServiceSpec | None) -> str:
    """Of the image that is there, where it has the same name; empty where it is not pinned."""
    old = there.task.container.image if there else ""
    is_same = images.image_name(old) == images.image_name(spec.task.container.image)
    return old.partition("@")[2] if is_same else ""


async def _ask(image: str, known: str) -> "ResolvedImage | str":
    """What the registry says, or a line why it does not. `known` needs no second look."""
    name = images.image_name(image)
    assert name is not None

    # Late, as it takes as long to import as all the rest, and few commands ask. But before the
    # clock starts: on a busy host that alone can take seconds.
    from swarmd.ctl.client import registry  # noqa: PLC0415

    def ask() -> "ResolvedImage | str":
        try:
            login = login_of(image)
        except SwarmError:  # a helper that is gone; many images need no login
            login = {}
        try:
            return registry.resolve_tag(name, login, known, heard.set)
        except registry.RegistryError as error:
            return f"{name.domain} {error}"

    heard = threading.Event()
    asking = asyncio.ensure_future(_aside(ask))
    await asyncio.wait([asking], timeout=_FIRST_SECONDS)
    if heard.is_set():
        await asyncio.wait([asking], timeout=_MORE_SECONDS)
    if asking.done():
        return asking.result()
    asking.cancel()
    return f"{name.domain} does not answer"


async def _aside(call: Callable[[], "ResolvedImage | str"]) -> "ResolvedImage | str":
    """Run it in a daemon thread: asyncio would wait for its own threads when the command ends."""
    future: Future[ResolvedImage | str] = Future()

    def run() -> None:
        future.set_running_or_notify_cancel()
        try:
            future.set_result(call())
        except BaseException as error:  # noqa: BLE001 - it is raised where it is waited for
            future.set_exception(error)

    threading.Thread(target=run, daemon=True).start()
    return await asyncio.wrap_future(future)
