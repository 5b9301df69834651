"""Identify the client of each query, then answer the query locally or forward it."""

import random
import socket

from swarmd.api.networks import DNS_TTL_SECONDS
from swarmd.state.dns_clients import DnsClient, DnsClients
from workers.names.answers import Shuffle, answer_addresses, answer_query
from workers.names.forwarder import Forwarder
from workers.names.messages import (
    MAX_TCP_BYTES,
    MAX_UDP_BYTES,
    Answer,
    BadQueryError,
    Code,
    NotAQueryError,
    Type,
    read_query,
    write_answer,
    write_error,
)
from workers.names.snapshots import Snapshot
from workers.names.upstreams import choose_servers


class Resolver:
    """The query handler. `shuffle` reorders the addresses in each response to spread the load."""

    def __init__(
        self,
        snapshot: Snapshot,
        clients: DnsClients,
        forwarder: Forwarder,
        shuffle: Shuffle = random.shuffle,
    ) -> None:
        self.snapshot = snapshot
        self._clients = clients
        self._forwarder = forwarder
        self._shuffle = shuffle

    async def answer(self, packet: bytes, source: str, destination: str, is_tcp: bool) -> bytes:
        """Return the response to a packet, or b"" if the packet must be dropped."""
        try:
            query = read_query(packet)
        except NotAQueryError:
            return b""
        except BadQueryError as error:
            return error.response
        client = self._find_client(source, destination)
        servers = choose_servers(client, source, self.snapshot)
        if self._forwarder.detect_loop(query.name, servers):
            return b""
        answer = answer_query(query, client, self.snapshot, self._shuffle)
        if answer is None and (address := self._find_standalone(query.name, client)):
            answer = answer_addresses(query, [address], self._shuffle)
        if answer is None:
            if servers == ():
                return write_error(query, Code.SERVFAIL)
            return await self._forwarder.forward(
                query, packet, self.identify(source, destination), servers, tcp=is_tcp
            )
        self._record(answer)
        max_bytes = MAX_TCP_BYTES if is_tcp else min(query.udp_size, MAX_UDP_BYTES)
        return write_answer(query, answer, max_bytes, DNS_TTL_SECONDS)

    async def close(self) -> None:
        await self._forwarder.close()

    def identify(self, source: str, destination: str) -> str:
        """Return the client whose budget a query counts against.

        Each host task queries its own loopback address. Other local programs can choose any
        loopback address, so they share one budget.
        """
        if not destination.startswith("127.") and not source.startswith("127."):
            return source
        return destination if self._clients.find(destination) else "localhost"

    def _record(self, answer: Answer) -> None:
        """Note the local tasks in an answer, whose stop then waits for the client's cache."""
        for record in (*answer.records, *answer.additional):
            if record.type == Type.A:
                task = self.snapshot.find_task(socket.inet_ntoa(record.data))
                if task and task.node_id == self.snapshot.node_id:
                    self._clients.answers.record(task.id)

    def _find_standalone(self, name: str, client: DnsClient) -> str:
        """Return the address of the local container with this generated name or ID, or ""."""
        if "." not in name:
            for network, address in self.snapshot.local_standalone:
                owner = self._clients.find(address) if network in client.networks else None
                if owner and name in owner.names:
                    return address
        return ""

    def _find_client(self, source: str, destination: str) -> DnsClient:
        """Return the scope of the task with either address, or else of the network queried."""
        registered = self._clients.find(source) or self._clients.find(destination)
        if client := registered or self._discover_client(source):
            return client
        network = self.snapshot.network_by_address.get(destination, "")
        return DnsClient(
            networks=[network] if network and network not in self.snapshot.ingress else [],
            is_internal=network in self.snapshot.internal,
        )

    def _discover_client(self, address: str) -> DnsClient | None:
        """Return the scope of a local task that the agent could not register on a failing disk."""
        snapshot = self.snapshot
        task = snapshot.find_task(address)
        service = snapshot.services.get(task.service_id) if task else None
        if task is None or service is None or task.node_id != snapshot.node_id:
            return None
        attached = [network.id for network in service.networks if network.id in task.addresses]
        networks = [network for network in attached if network not in snapshot.ingress]
        is_internal = snapshot.internal.issuperset(task.addresses)
        return DnsClient(service.stack, networks, is_internal) if networks else None
