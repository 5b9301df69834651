"""Tests for the gossip exchange over TCP."""

import asyncio
from random import Random

import pytest

from tests.unit.manager.features.gossip.engines import members
from workers.manager.features.gossip import introducer, messages
from workers.manager.features.gossip.messages import EMPTY_MEMBER_LIST, HEADER
from workers.manager.membership.key_manager import initial_keys

KEYS = messages.keyring(initial_keys(Random(1)))
MEMBER_LIST = members({"one": bytes([10, 0, 0, 1])})


@pytest.fixture
async def engine(monkeypatch):
    """Run a server that decrypts the request and sends the configured reply."""
    state = {"reply": messages.encrypt(MEMBER_LIST, KEYS[0], bytes(12)), "received": b""}

    async def serve(reader, writer):
        header = await reader.readexactly(HEADER.size)
        body = await reader.readexactly(messages.body_length(header))
        state["received"] = messages.decrypt(header, body, KEYS)
        writer.write(state["reply"])
        writer.close()

    server = await asyncio.start_server(serve, "127.0.0.1", 0)
    monkeypatch.setattr(introducer, "PORT", server.sockets[0].getsockname()[1])
    yield state
    server.close()


async def test_exchange_sends_and_receives_member_lists(engine):
    response = await introducer.exchange("127.0.0.1", EMPTY_MEMBER_LIST, KEYS)
    assert (EMPTY_MEMBER_LIST, {"10.0.0.1"}) == (engine["received"], response.hosts)


@pytest.mark.parametrize(
    "reply", [b"", b"HTTP/1.1 400 Bad Request", messages.encrypt(MEMBER_LIST, bytes(16), bytes(12))]
)
async def test_invalid_response_raises_descriptive_error(engine, reply):
    engine["reply"] = reply
    with pytest.raises(
        (OSError, ValueError), match=r"without a response|not encrypted|unknown key"
    ):
        await introducer.exchange("127.0.0.1", EMPTY_MEMBER_LIST, KEYS)
