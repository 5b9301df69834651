"""A server that is stopped while it starts."""

import asyncio
import logging

import pytest

from tests.integration.rpc.probe import run_server


@pytest.mark.parametrize("turns", range(1, 7))
async def test_it_ends_without_a_word_of_a_crash(make, control, caplog, turns: int):
    server = make()
    server.listen_control(control)
    with caplog.at_level(logging.WARNING):
        async with run_server(server):
            for _ in range(turns):
                await asyncio.sleep(0)
    assert [] == [record.getMessage() for record in caplog.records]
    assert not control.exists()
