"""This node's network attachments, which are saved for starts without a manager."""

import asyncio
from typing import Final

from swarmd import api
from swarmd.state import cache_files
from workers.agent.networks.host import CacheFile

_JOINED: Final = "networks-without-route-check"  # a label with network IDs, oldest first
_MAX_JOINED: Final = 1000


class SavedNode:
    """The last attachments from a manager, and the networks that the node has joined before."""

    def __init__(self, node_id: str, file: CacheFile) -> None:
        self._file = file
        self._saving = asyncio.Lock()
        saved = cache_files.load(api.Node, file.path, file.load)
        self.node = saved if saved is not None and saved.id == node_id else api.Node(id=node_id)
        self.was_attached = bool(self.node.attachments) or file.exists()
        labels = self.node.spec.annotations.labels
        if _JOINED not in labels:  # Stored data: 0.2.0 joined every network
            labels[_JOINED] = " ".join(item.network.id for item in self.node.attachments)

    def update(self, node: api.Node) -> bool:
        """Take the attachments of a node object, and return whether they have changed."""
        record = api.Node(id=node.id, attachments=node.attachments, VXLANUDPPort=node.VXLANUDPPort)
        record.spec.CopyFrom(self.node.spec)
        previous, self.node = self.node, record
        return record != previous

    def has_joined(self, network_id: str) -> bool:
        return network_id in self.node.spec.annotations.labels[_JOINED].split()

    async def mark_joined(self, network_id: str) -> None:
        if not self.has_joined(network_id):
            labels = self.node.spec.annotations.labels
            labels[_JOINED] = " ".join([*labels[_JOINED].split(), network_id][-_MAX_JOINED:])
            await self.save()

    async def save(self) -> None:
        """Write the file, unless the node has never had a network."""
        self.was_attached |= bool(self.node.attachments)
        if self.was_attached:
            async with self._saving:
                await self._file.save(cache_files.encode(self.node))
