"""Tests for sending an alert to real sockets and commands."""

import asyncio
import contextlib
import math
import socket

import psutil
import pytest

from swarmd.api.protos.alerts_pb2 import Alert
from swarmd.rules.settings.cluster_settings import AlertFormat
from swarmd.store import MemoryBackend, Store
from tests.fakes.clock import FakeClock
from tests.support.nodes.cluster import wait
from tests.support.servers.webhook import webhook
from workers.manager.reports.alerts import notices, targets
from workers.manager.reports.alerts.delivery import Target
from workers.manager.reports.alerts.targets import DeliveryError, Message, post, run_command

MESSAGE = Message(b'{"event": "test"}\n', {"SWARMD_ALERT_EVENT": "test"})


@pytest.mark.parametrize(
    ("status", "attempts"), [(302, 3), (404, 3), (429, math.inf), (503, math.inf)]
)
async def test_only_temporary_http_errors_are_retried_without_limit(status, attempts):
    with webhook() as server:
        server.status = status
        with pytest.raises(DeliveryError, match=f"^HTTP status {status}$") as error:
            await post(f"http://{server.address}/token?key=1", MESSAGE)
    assert error.value.max_attempts == attempts
    assert server.last_request == ("/token?key=1", "")


@pytest.mark.parametrize(
    ("header", "seconds"),
    [("30", 30), ("0.5", 0.5), ("9" * 400, 3600), ("nan", 0), ("-1", 0)],
    ids=range(5),
)
async def test_rate_limit_reports_its_reason_and_delay(header, seconds):
    with webhook() as server:
        server.status, server.headers, server.body = 429, {"Retry-After": header}, b"rate_limited"
        with pytest.raises(DeliveryError, match=r"^HTTP status 429: rate_limited$") as error:
            await post(f"http://{server.address}/token", MESSAGE)
    assert error.value.retry_after == seconds


SPENT = {"X-RateLimit-Remaining": "0", "X-RateLimit-Reset-After": "1.5"}


@pytest.mark.parametrize(
    ("path", "headers", "seconds"),
    [
        ("api/webhooks/1/t?wait=true", {"Retry-After": "2500"}, 2.5),
        ("api/v6/webhooks/1/t/slack", {"Retry-After": "2500"}, 2.5),
        ("api/v10/webhooks/1/t", {"Retry-After": "3"}, 3),
        ("api/webhooks/1/t", {"Retry-After": "2", **SPENT}, 1.5),
        ("hook", {"Retry-After": "Fri, 31 Dec 2100 23:59:59 GMT"}, 3600),
        ("hook", {"Retry-After": "Fri, 31 Dec 1999 23:59:59 GMT"}, 0),
    ],
)
async def test_delay_has_the_unit_of_the_receiver(path, headers, seconds):
    with webhook() as server:
        server.status, server.headers = 429, headers
        with pytest.raises(DeliveryError) as error:
            await post(f"http://{server.address}/{path}", MESSAGE)
    assert error.value.retry_after == seconds


@pytest.mark.parametrize(("remaining", "seconds"), [("0", 1.5), ("1", 0)])
async def test_last_allowed_request_reports_the_delay_before_the_next(remaining, seconds):
    with webhook() as server:
        server.headers = SPENT | {"X-RateLimit-Remaining": remaining}
        assert await post(f"http://{server.address}/api/v10/webhooks/1/t", MESSAGE) == seconds


@pytest.mark.parametrize(
    ("rest", "reason"),
    [
        (b"Content-Length: 99\r\n\r\nunknown s3c", "unknown"),
        (b"Transfer-Encoding: chunked\r\n\r\n4\r\nbad \r\nnonsense\r\n", "bad"),
        (b"\r\n" + b"word " * 100_000, "word " * 60 + "…"),
    ],
    ids=["stalled", "invalid", "endless"],
)
async def test_incomplete_body_is_still_a_rejection(rest, reason):
    async def respond(reader, writer):
        with contextlib.closing(writer), contextlib.suppress(OSError):
            writer.write(b"HTTP/1.1 400 Bad Request\r\n" + rest)
            await reader.read()

    async with await asyncio.start_server(respond, "127.0.0.1", 0) as server:
        with pytest.raises(DeliveryError) as error:
            await post(f"http://127.0.0.1:{server.sockets[0].getsockname()[1]}/s3cret", MESSAGE)
    assert (str(error.value), error.value.max_attempts) == (f"HTTP status 400: {reason}", 3)


async def test_refused_connection_does_not_reveal_the_url():
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        with pytest.raises(DeliveryError, match=r"^connection failed: Connection refused$"):
            await post(f"http://a:b@127.0.0.1:{closed.getsockname()[1]}/token", MESSAGE)


@pytest.mark.parametrize(
    ("repeated", "seconds", "reason"),
    [
        (b"", 0.2, "no response within"),
        (b"HTTP/1.1 100 Continue\r\n\r\n", 0.2, "no response within"),
        (b"x" * 65536, 60, "did not send a valid HTTP response"),
    ],
    ids=["silent", "informational", "endless"],
)
async def test_server_that_never_completes_a_response(monkeypatch, repeated, seconds, reason):
    monkeypatch.setattr(targets, "WEBHOOK_SECONDS", seconds)

    async def respond(reader, writer):
        with contextlib.closing(writer), contextlib.suppress(OSError):
            for _ in range(100):
                writer.write(repeated)
                await writer.drain()
            await reader.read()

    async with await asyncio.start_server(respond, "127.0.0.1", 0) as server:
        with pytest.raises(DeliveryError, match=reason):
            await post(f"http://127.0.0.1:{server.sockets[0].getsockname()[1]}", MESSAGE)


async def test_command_receives_data_as_text_and_no_other_variables(tmp_path, monkeypatch):
    monkeypatch.setattr(targets, "COMMAND_SECONDS", 120)
    monkeypatch.setenv("SWARMD_JOIN_TOKEN", "secret")
    text = f"$(touch {tmp_path}/ran); `touch {tmp_path}/ran` '\""
    command = f'printf %s "$SWARMD_ALERT_TEXT$SWARMD_JOIN_TOKEN" > {tmp_path}/out'
    await run_command(command, Message(b"", {"SWARMD_ALERT_TEXT": text}))
    assert [path.read_text() for path in tmp_path.iterdir()] == [text]


@pytest.mark.parametrize("command", ["sleep 1000", "yes"])
async def test_command_that_never_exits_is_killed(monkeypatch, command):
    monkeypatch.setattr(targets, "COMMAND_SECONDS", 0.2)
    with pytest.raises(DeliveryError, match="killed after"):
        await run_command(command, MESSAGE)


async def test_cancellation_kills_the_command_and_its_children(tmp_path, monkeypatch):
    monkeypatch.setattr(targets, "COMMAND_SECONDS", 120)
    file = tmp_path / "pid"
    command = f"sleep 1000 & echo $! > {file}.new; mv {file}.new {file}; wait"
    running = asyncio.create_task(run_command(command, MESSAGE))
    await asyncio.to_thread(wait, file.exists, "the child", 60)
    child = psutil.Process(int(file.read_text()))
    running.cancel()
    await asyncio.wait([running])

    def has_exited() -> bool:
        try:
            return child.status() == psutil.STATUS_ZOMBIE
        except psutil.NoSuchProcess:
            return True

    wait(has_exited, "the child to exit", 60)


async def test_stored_alert_with_any_content_reaches_the_command(tmp_path):
    alert = Alert(node_name="w\0x", service_name="s" * 200_000, at={"seconds": 2**62})
    async with Store(MemoryBackend(), FakeClock()) as store:
        notice = notices.of(store.view(), alert)
    command = f'echo "$SWARMD_ALERT_NODE ${{#SWARMD_ALERT_SERVICE}}" >{tmp_path}/out'
    await Target("command", command, AlertFormat.JSON).send([notice], 0)
    assert "w x 4096\n" == (tmp_path / "out").read_text()
