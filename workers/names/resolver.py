"""The desk where questions arrive: who asks, what is known of it, and who else is to be asked."""

import random

from swarmd.api.networks import DNS_TTL_SECONDS
from swarmd.state.dns_clients import DnsClient, DnsClients
from workers.names.answers import Shuffle, answer_query
from workers.names.forwarder import Forwarder
from workers.names.messages import (
    MAX_TCP_BYTES,
    MAX_UDP_BYTES,
    BadQueryError,
    NotAQueryError,
    read_query,
    write_answer,
)
from workers.names.snapshots import Snapshot


class Resolver:
    """`shuffle` puts addresses in another order each time, so that clients spread."""

    def __init__(
        self,
        picture: Snapshot,
        askers: DnsClients,
        others: Forwarder,
        shuffle: Shuffle = random.shuffle,
    ) -> None:
        self.snapshot = picture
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
            return error.response
        if self._others.detect_loop(query.name):
            return b""
        found = answer_query(query, self._asker(client, asked), self.snapshot, self._shuffle)
        if found is None:
            return await self._others.forward(
                query, packet, self.identify(client, asked), tcp=by_tcp
            )
        room = MAX_TCP_BYTES if by_tcp else min(query.udp_size, MAX_UDP_BYTES)
        return write_answer(query, found, room, DNS_TTL_SECONDS)

    def identify(self, source: str, destination: str) -> str:
        """Return the client whose budget a query counts against.

        Each host task queries its own loopback address. Other local programs can choose any
        loopback address, so they share one budget.
        """
        if not destination.startswith("127.") and not source.startswith("127."):
            return source
        return destination if self._askers.find(destination) else "localhost"

    def _asker(self, client: str, asked: str) -> DnsClient:
        """A task, by either address; else somebody of the network that was asked in."""
        known = self._askers.find(asked) or self._askers.find(client)
        if known:
            return known
        network = self.snapshot.network_by_address.get(asked, "")
        return DnsClient(
            networks=[network] if network and network not in self.snapshot.ingress else []
        )
