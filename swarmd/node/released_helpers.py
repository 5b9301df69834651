"""Released functions that are now methods. Only `swarmd.released` refers to them."""

from collections.abc import Mapping
from contextlib import AbstractContextManager

from swarmd.node.signals import RequestQueue


def listen_for_signals(wishes: RequestQueue) -> AbstractContextManager[None]:
    return wishes.listen_for_signals()


async def watch_supervisord(wishes: RequestQueue, environment: Mapping[str, str]) -> None:
    await wishes.watch_supervisord(environment)
