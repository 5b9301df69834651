"""The desk where questions arrive: who asks, what is known of it, and who else is to be asked."""

import random

from swarmd.api.networks import NAMED_SECONDS
from swarmd.state.dns_clients import Asker, Askers
from workers.names.answers import Shuffle, answer
from workers.names.host_servers import HostServers
from workers.names.messages import (
    LARGEST,
    MOST_ROOM,
    BadQueryError,
    NotAQueryError,
    read_query,
    write_answer,
)
from workers.names.picture import Picture


class Desk:
    """`shuffle` puts addresses in another order each time, so that clients spread."""

    def __init__(
        self,
        picture: Picture,
        askers: Askers,
        others: HostServers,
        shuffle: Shuffle = random.shuffle,
    ) -> None:
        self.picture = picture
        self._askers = askers
        self._others = others
        self._shuffle = shuffle

    async def answer(self, packet: bytes, client: str, asked: str, by_tcp: bool) -> bytes:
        """Nothing where there is to be no answer."""
        try:
            query = read_query(packet)
        except NotAQueryError:
            return b""
        except BadQueryError as error:
            return error.answer
        if self._others.came_back(query.name):
            return b""
        found = answer(query, self._asker(client, asked), self.picture, self._shuffle)
        if found is None:
            return await self._others.ask(query, packet, self.identify(client, asked), whole=by_tcp)
        room = LARGEST if by_tcp else min(query.room, MOST_ROOM)
        return write_answer(query, found, room, NAMED_SECONDS)

    def identify(self, source: str, destination: str) -> str:
        """Return the client whose budget a query counts against.

        Each host task queries its own loopback address. Other local programs can choose any
        loopback address, so they share one budget.
        """
        if not destination.startswith("127.") and not source.startswith("127."):
            return source
        return destination if self._askers.find(destination) else "localhost"

    def _asker(self, client: str, asked: str) -> Asker:
        """A task, by either address; else somebody of the network that was asked in."""
        known = self._askers.find(asked) or self._askers.find(client)
        if known:
            return known
        network = self.picture.network_of.get(asked, "")
        return Asker(networks=[network] if network and network not in self.picture.ingress else [])
