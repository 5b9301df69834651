"""Tests for stopping a server during start-up."""

import asyncio
import logging

import pytest

from tests.integration.rpc.probe import run_server


@pytest.mark.parametrize("iterations", range(1, 7))
async def test_early_stop_logs_nothing_and_removes_socket(
    server_factory, control, caplog, iterations: int
):
    server = server_factory()
    server.listen_control(control)
    with caplog.at_level(logging.WARNING):
        async with run_server(server):
            for _ in range(iterations):
                await asyncio.sleep(0)
    assert [] == [record.getMessage() for record in caplog.records]
    assert not control.exists()
