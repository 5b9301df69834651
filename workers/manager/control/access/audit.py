"""Record requests and refusals in the journal."""

import contextlib
from collections import defaultdict
from collections.abc import Iterable, Iterator
from functools import partial
from typing import Any, Final

from grpc import aio

from swarmd.api.protos.access_pb2 import RecordRefusalRequest
from swarmd.api.protos.access_pb2_grpc import AccessStub
from swarmd.api.protos.exec_pb2 import LastCommand
from swarmd.common.concurrency import time_limit
from swarmd.common.logs import fields, get_logger
from swarmd.errors import SwarmError
from swarmd.rpc.forward import Leader
from swarmd.rpc.throttling import TokenBucket
from swarmd.store import Store, WriteTx

log = get_logger(__name__)
REQUESTED: Final = "requested"
REFUSED: Final = "refused"
REFUSAL_BURST: Final = 60
_REFUSALS_PER_SECOND: Final = 0.1
_ID: Final = "last"
_TIMEOUT_SECONDS: Final = 5.0


def write(tx: WriteTx, entry: LastCommand) -> LastCommand:
    """Store an entry, from which the journal makes its own."""
    entry.id = _ID
    entry.why = "".join(char if char.isprintable() else repr(char)[1:-1] for char in entry.why)
    if (last := tx.commands.get(_ID)) is None:
        return tx.commands.create(entry)
    entry.meta.CopyFrom(last.meta)
    return tx.commands.update(entry)


class Audit:
    """Entries that only go to the log if the store fails, so that a full disk blocks no repair."""

    def __init__(self, store: Store, leader: Leader | None) -> None:
        self._store = store
        self._leader = leader
        self._refusals: defaultdict[str, TokenBucket] = defaultdict(
            partial(TokenBucket, REFUSAL_BURST, _REFUSALS_PER_SECOND)
        )

    async def request(self, text: str, node_id: str, services: Iterable[tuple[str, str]]) -> None:
        """Record a change for each service, given by ID and name, or else for the node."""
        log.info("accepted a request", extra=fields(details=text))
        entries = [
            LastCommand(what=REQUESTED, why=text, service_id=service_id, service_name=name)
            for service_id, name in services
        ] or [LastCommand(what=REQUESTED, why=text, node_id=node_id)]
        with _logging_failures():
            async with time_limit(_TIMEOUT_SECONDS):
                await self._store.batch([partial(write, entry=entry) for entry in entries])

    async def refusal(self, user: str, message: str, node_id: str) -> None:
        """Record a refusal. The rate is limited, since each entry displaces an older one."""
        if not self._refusals[user].spend(1):
            return
        log.warning("refused a request", extra=fields(details=message))
        with _logging_failures():
            async with time_limit(_TIMEOUT_SECONDS):
                if self._leader is None or self._leader.is_local:
                    await self._store.update(partial(write, entry=refusal_entry(message, node_id)))
                else:
                    stub: Any = AccessStub(await self._leader.channel())
                    await stub.RecordRefusal(RecordRefusalRequest(message=message))


def refusal_entry(message: str, node_id: str) -> LastCommand:
    why = message.removeprefix("permission denied: ")
    return LastCommand(what=REFUSED, why=why, node_id=node_id)


@contextlib.contextmanager
def _logging_failures() -> Iterator[None]:
    try:
        yield
    except (SwarmError, TimeoutError, aio.AioRpcError, aio.UsageError) as error:
        log.warning("cannot write a journal entry", extra=fields(reason=error))
