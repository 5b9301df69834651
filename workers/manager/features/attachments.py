"""The ResourceAllocator service, which attaches standalone containers to networks.

An attachment is a task that has no service and is bound to the requesting node. The allocator
assigns its address, and the node deletes it when the container detaches.
"""

from random import Random
from typing import Any, Final

from swarmd import api
from swarmd.api import networks, times
from swarmd.api.protos import resource_pb2_grpc
from swarmd.common import ids
from swarmd.common.clock import Clock
from swarmd.errors import InvalidArgumentError, NotFoundError, PermissionDeniedError
from swarmd.rpc.authorize import get_caller
from swarmd.store import ReadTx, Store, WriteTx, by
from workers.manager.common.ipam import address_pool

_SHORT_ID_LENGTH: Final = 12


class Attachments(resource_pb2_grpc.ResourceAllocatorServicer):
    """The ResourceAllocator servicer, with SwarmKit's status codes and error messages."""

    def __init__(self, store: Store, clock: Clock, rng: Random) -> None:
        self._store = store
        self._clock = clock
        self._rng = rng

    async def AttachNetwork(
        self, request: api.AttachNetworkRequest, context: Any
    ) -> api.AttachNetworkResponse:
        """Create an attachment for the calling node.

        Raises NotFoundError, PermissionDeniedError if the network is not attachable, or
        NoAddressError if no suitable address is free.
        """
        if not request.config.target:
            raise InvalidArgumentError("invalid argument: config.target must name a network")
        node_id, now = get_caller(context).node_id, self._clock.now()

        def attach(tx: WriteTx) -> api.Task:
            network = _get_attachable_network(tx, request.config.target)
            _check_driver(network, tx.nodes.get(node_id) or api.Node())
            if networks.spans_nodes(network):
                # The allocator assigns the address later and cannot report errors to the caller.
                address_pool.check_capacity(tx, network, node_id, *request.config.addresses[:1])
            task = _build_attachment(request, network, node_id, now)
            task.id = ids.new_id(self._rng)
            return tx.tasks.create(task)

        task = await self._store.update(attach)
        return api.AttachNetworkResponse(attachment_id=task.id)

    async def DetachNetwork(
        self, request: api.DetachNetworkRequest, context: Any
    ) -> api.DetachNetworkResponse:
        """Delete an attachment.

        Raises NotFoundError, or PermissionDeniedError if it belongs to another node.
        """
        if not request.attachment_id:
            raise InvalidArgumentError("invalid argument")
        node_id = get_caller(context).node_id

        def detach(tx: WriteTx) -> None:
            task = tx.tasks.get(request.attachment_id)
            if task is None or not task.spec.HasField("attachment"):
                raise NotFoundError("attachment", request.attachment_id)
            if task.node_id != node_id:
                raise PermissionDeniedError(f"attachment {task.id} doesn't belong to this node")
            tx.tasks.delete(task.id)

        await self._store.update(detach)
        return api.DetachNetworkResponse()


def _get_attachable_network(tx: ReadTx, target: str) -> api.Network:
    """Look up an attachable network by ID, name or short ID."""
    named = tx.networks.find(by.name(target))
    if not named and len(target) >= _SHORT_ID_LENGTH:
        named = [network for network in tx.networks.find() if network.id.startswith(target)]
    network = tx.networks.get(target) or (named[0] if len(named) == 1 else None)
    if network is None:
        raise NotFoundError("network", target)
    if not network.spec.attachable:
        raise PermissionDeniedError(f"network {target} not manually attachable")
    return network


def _check_driver(network: api.Network, node: api.Node) -> None:
    """Raise PermissionDeniedError if the node cannot set up the network."""
    name, is_swarmd_node = network.spec.annotations.name, networks.NODES in networks.drivers(node)
    if networks.driver(network) != networks.NODES:
        if is_swarmd_node:
            raise PermissionDeniedError(f"network {name} is available only on Docker Engine nodes")
    elif not is_swarmd_node:
        raise PermissionDeniedError(
            f"network {name} uses swarmd's overlay driver, which this node does not support:"
            f" run the container {networks.SOCKET_ADVICE}"
        )
    elif not networks.can_attach(node, network):
        raise PermissionDeniedError(f"network {name} is encrypted, but this node has no WireGuard")


def _build_attachment(
    request: api.AttachNetworkRequest, network: api.Network, node_id: str, now: float
) -> api.Task:
    task = api.Task(node_id=node_id, desired_state=api.TaskState.RUNNING)
    task.spec.attachment.container_id = request.container_id
    task.spec.networks.add(target=network.id, addresses=request.config.addresses)
    if networks.driver(network) == networks.NODES:
        task.spec.networks[0].aliases.extend(request.config.aliases)
        task.spec.restart.condition = api.RestartPolicy.NONE
    task.status.state = api.TaskState.NEW
    task.status.timestamp.CopyFrom(times.timestamp(now))
    task.status.message = "created"
    return task
