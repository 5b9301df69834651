"""Tests for binding and connecting to the control socket."""

import asyncio
import contextlib
import random
import socket

import pytest

from swarmd.common.clock import SystemClock
from swarmd.errors import (
    CannotBootError,
    UnavailableError,
)
from swarmd.rpc import control_socket
from swarmd.rpc.authorize import Authorizer
from swarmd.rpc.channel import dial_control
from swarmd.rpc.server import make_server
from tests.integration.rpc.probe import (
    NOW,
    ROOT,
    SERVER_CERTIFICATES,
    get_root,
)
from tests.unit.security.builders import make_certificates


@pytest.mark.parametrize("kind", ["missing", "stale", "mute", "plain file"])
async def test_unreachable_socket_gives_one_line_error(control, kind):
    with contextlib.ExitStack() as stack:
        if kind == "plain file":
            control.write_text("")
        elif kind != "missing":
            listener = stack.enter_context(socket.socket(socket.AF_UNIX))
            listener.bind(str(control))
            listener.listen() if kind == "mute" else listener.close()
            if kind == "mute":
                hang_up = asyncio.get_running_loop().run_in_executor(None, _hang_up, listener)
        with pytest.raises(UnavailableError) as caught:
            await dial_control(control)
        if kind == "mute":
            await hang_up
    assert f"cannot connect to swarmd at {control}: is it running?" in str(caught.value)
    assert "\n" not in str(caught.value)


def _hang_up(listener: socket.socket) -> None:
    listener.accept()[0].close()


async def test_second_server_cannot_bind_live_socket(server, control, server_factory):
    other = make_server(
        [],
        Authorizer(SERVER_CERTIFICATES.identity),
        certificates=SERVER_CERTIFICATES,
        clock=SystemClock(),
        rng=random.Random(1),
    )
    with pytest.raises(CannotBootError, match="in use"):
        other.listen_control(control)
    await other.close()
    async with await dial_control(control) as channel:
        assert 100 == len(await get_root(channel))


async def test_dial_survives_concurrent_certificate_renewal(server, control, monkeypatch):
    probe_socket, renewed = control_socket._probe_socket, make_certificates(ROOT, NOW)

    def probe_then_renew(path):
        result = probe_socket(path)
        server.set_certificates(renewed)
        return result

    monkeypatch.setattr(control_socket, "_probe_socket", probe_then_renew)
    async with await dial_control(control) as channel:
        assert 100 == len(await get_root(channel))


@pytest.mark.parametrize("days", [-365, 365])
async def test_tls_client_connects_while_the_certificate_is_invalid(server, control, days):
    server.set_certificates(make_certificates(ROOT, NOW + days * 86400))
    async with await dial_control(control) as channel:
        assert 100 == len(await get_root(channel))
    node_id = await asyncio.to_thread(control_socket.fetch_node_id, control)
    assert SERVER_CERTIFICATES.identity.node_id == node_id
