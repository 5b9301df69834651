"""A question over TCP, to what answers as an engine does, and to what does not."""

import asyncio
from random import Random

import pytest

from tests.unit.manager.gossip.engines import members
from workers.manager.gossip import exchange, messages
from workers.manager.gossip.messages import EMPTY_MEMBER_LIST, HEADER
from workers.manager.key_manager import initial_keys

KEYS = messages.keyring(initial_keys(Random(1)))
LISTED = members({"one": bytes([10, 0, 0, 1])})


@pytest.fixture
async def port(monkeypatch):
    """Of a server that opens what it is sent, and answers with `reply`."""
    made = {"reply": messages.encrypt(LISTED, KEYS[0], bytes(12)), "heard": b""}

    async def serve(reader, writer):
        head = await reader.readexactly(HEADER.size)
        sealed = await reader.readexactly(messages.body_length(head))
        made["heard"] = messages.decrypt(head, sealed, KEYS)
        writer.write(made["reply"])
        writer.close()

    server = await asyncio.start_server(serve, "127.0.0.1", 0)
    monkeypatch.setattr(exchange, "PORT", server.sockets[0].getsockname()[1])
    yield made
    server.close()


async def test_an_engine_hears_and_answers(port):
    found = await exchange.exchange("127.0.0.1", EMPTY_MEMBER_LIST, KEYS)
    assert (EMPTY_MEMBER_LIST, {"10.0.0.1"}) == (port["heard"], found.hosts)


@pytest.mark.parametrize(
    "reply", [b"", b"HTTP/1.1 400 Bad Request", messages.encrypt(LISTED, bytes(16), bytes(12))]
)
async def test_another_answer_is_an_error_that_says_what_came(port, reply):
    port["reply"] = reply
    with pytest.raises((OSError, ValueError), match=r"without an answer|not encrypted|another key"):
        await exchange.exchange("127.0.0.1", EMPTY_MEMBER_LIST, KEYS)
