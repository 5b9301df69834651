"""The control socket: one that is dead or taken is told in one line."""

import asyncio
import contextlib
import random
import socket

import pytest

from swarmd.clock import SystemClock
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
async def test_a_control_socket_that_nobody_answers_is_told_in_one_line(control, kind):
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
    assert f"no swarmd answers at {control}: is it running?" in str(caught.value)
    assert "\n" not in str(caught.value)


def _hang_up(listener: socket.socket) -> None:
    listener.accept()[0].close()


async def test_a_second_server_on_a_live_control_socket_cannot_boot(server, control, make):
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


async def test_a_certificate_that_is_renewed_while_a_client_dials_is_no_error(
    server, control, monkeypatch
):
    look, renewed = control_socket._control, make_certificates(ROOT, NOW)

    def look_then_renew(path):
        seen = look(path)
        server.use(renewed)
        return seen

    monkeypatch.setattr(control_socket, "_control", look_then_renew)
    async with await dial_control(control) as channel:
        assert 100 == len(await get_root(channel))
