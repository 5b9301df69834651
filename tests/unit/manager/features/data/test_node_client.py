"""The copy of a data directory through the leader."""

import asyncio
from types import SimpleNamespace

import pytest

from swarmd.errors import UnavailableError
from workers.manager.features.data import node_client


async def test_stalled_copy_fails(monkeypatch):
    monkeypatch.setattr(node_client, "_STALL_SECONDS", 0.01)
    silent = SimpleNamespace(receive=asyncio.Event().wait)
    with pytest.raises(UnavailableError, match="no progress for"):
        await node_client._forward(silent, silent, lambda _: None)
