"""Tests for the request of each format, and for the explanation of a refusal."""

import json
import re
from urllib.parse import urlsplit

import pytest

from swarmd.api.protos.alerts_pb2 import Alert
from swarmd.rules.settings.cluster_settings import AlertFormat
from swarmd.store import MemoryBackend, Store
from tests.fakes.clock import FakeClock
from tests.support.paths import ROOT
from workers.manager.reports.alerts import formats, notices
from workers.manager.reports.alerts.detection import default_severity
from workers.manager.reports.alerts.http_client import refusal_reason
from workers.manager.reports.alerts.targets import Message

MARKUP = "<!channel> @everyone [a](http://b) `*c*`\r\nX-Click: d"
NOW = 86400


async def encode(name: str, topic: str = "", **values) -> Message:
    async with Store(MemoryBackend(), FakeClock()) as store:
        alert = Alert(**{"severity": default_severity(values.get("event", ""))} | values)
        notice = notices.of(store.view(), alert, topic)
    return formats.FORMATS[AlertFormat(name)].encode([notice], NOW)


async def test_default_format_is_the_documented_object():
    page = (ROOT / "docs/reference/formats.md").read_text()
    documented = json.loads(re.findall(r"```json\n(.*?)```", page, re.DOTALL)[0])
    message = await encode(
        "json",
        "service/a",
        id=documented["id"],
        event=documented["event"],
        at={"seconds": 1772442904, "nanos": 999_999_999},
        message=documented["text"],
        count=1,
        service_name="web",
        service_id=documented["service_id"],
    )
    assert message.body == json.dumps(documented | {"cluster_id": ""}).encode() + b"\n"
    assert message.environment.keys() == {f"SWARMD_ALERT_{name.upper()}" for name in documented}


async def test_chat_formats_quote_the_text():
    values = {"message": "a_b `*c*`", "count": 2}
    text = "`a_b '*c*' (2 times)`"
    assert json.loads((await encode("slack", **values)).body) == {"text": text}
    assert json.loads((await encode("discord", **values)).body) == {
        "content": text,
        "allowed_mentions": {"parse": []},
    }


@pytest.mark.parametrize(("resolved", "tag"), [(False, "warning"), (True, "white_check_mark")])
async def test_ntfy_receives_plain_text(resolved, tag):
    message = await encode("ntfy", event="node.down", message="café", resolved=resolved)
    assert message.body.decode() == "café"
    assert (message.headers["X-Title"], message.headers["X-Tags"]) == ("swarmd: server.down", tag)


@pytest.mark.parametrize("name", sorted(set(AlertFormat) - {AlertFormat.JSON}))
async def test_user_text_is_neither_markup_nor_a_header(name):
    message = await encode(name, event="é\r\n", message=MARKUP, node_name=MARKUP)
    assert b"X-Click: d" in message.body
    assert not re.search(rb"<!|@everyone|\]\(|\\n|\n", message.body)
    assert all(value.isascii() and value.isprintable() for value in message.headers.values())


async def test_longest_text_fits_the_limits_of_the_receivers():
    text = "\N{FIRE}" * 5000
    content = json.loads((await encode("discord", message=text)).body)["content"]
    assert 1000 < len(content.encode("utf-16-le")) // 2 <= 2000
    assert 1000 < len((await encode("ntfy", message=text)).body) < 4096


async def test_event_without_a_resolution_is_a_separate_alert_that_ends_after_it_is_sent():
    values = {"id": "a-0", "event": "update.rolled-back", "message": "m", "service_name": "web"}
    assert json.loads((await encode("alertmanager", "rollback/b", **values)).body) == [
        {
            "labels": {
                "alertname": "SwarmdUpdateRolledBack",
                "severity": "warning",
                "alert_id": "a-0",
                "service": "web",
            },
            "annotations": {"summary": "m", "event": "update.rolled-back"},
            "startsAt": "1970-01-01T00:00:00Z",
            "endsAt": "1970-01-02T00:15:00Z",
        }
    ]


@pytest.mark.parametrize(
    ("url", "used", "status", "fix"),
    [
        ("https://discord.com/api/webhooks/1/t?wait=true", "json", 400, "--alert-format discord`"),
        ("https://discord.com/api/webhooks/1/t/slack", "discord", 400, "--alert-format slack`"),
        ("https://hooks.slack.com/services/t", "ntfy", 400, "--alert-format slack`"),
        ("https://chat.googleapis.com/v1/spaces/a", "json", 400, "--alert-format slack`"),
        ("http://a:9093/prefix/api/v2/alerts/", "ntfy", 415, "--alert-format alertmanager`"),
        ("http://a:9093", "alertmanager", 405, "must end in /api/v2/alerts"),
        ("https://ntfy.sh/", "ntfy", 400, "must end in the name of a topic"),
        ("https://ntfy.sh/topic", "ntfy", 400, ""),
        ("https://discord.com/api/webhooks/1/t", "discord", 404, ""),
        ("http://a:9093/api/v2/alerts", "json", 401, ""),
        ("https://example.com/hook", "json", 400, ""),
    ],
)
def test_advice_is_given_only_for_an_obvious_mismatch(url, used, status, fix):
    advice = formats.advice(url, AlertFormat(used), status)
    assert advice.endswith(fix) if fix else not advice


@pytest.mark.parametrize(
    ("body", "reason"),
    [
        (b"no_text\n", "no_text"),
        (b'{"message": "Unknown Webhook", "code": 10015}', "Unknown Webhook"),
        (b'{"code":40301,"http":403,"error":"forbidden"}', "forbidden"),
        (b'{"error": {"code": 400, "message": "unknown name"}}', "unknown name"),
        (b'{"errors": [1]}', '{"errors": [1]}'),
        (b"<html>\n<head><title>502 Bad Gateway</title></head>", "502 Bad Gateway"),
        (b"<!DOCTYPE html><script>", ""),
        (b"a\x1b[2J\r\n\0b\xff", "a [2J b\ufffd"),
        (rb'{"message": "a\u202e\ud800b"}', "a b"),
        (b"[" * 8000, "[" * 300 + "…"),
        (b"Cannot POST /hooks/t0k?key=k%2By&bare", "Cannot POST /***/***?key=***&***"),
        (b"bot with p@ss or k+y is not a robot", "*** with *** or *** is not a robot"),
        (b"invalid header: Basic Ym90OnBAc3M=", "invalid header: Basic ***"),
        (b"x" * 297 + b" t0k", "x" * 297 + " **…"),
    ],
    ids=range(14),
)
def test_reason_is_one_short_line_without_credentials(body, reason):
    url = urlsplit("https://bot:p%40ss@example.com/hooks/t0k?key=k%2By&bare")
    assert refusal_reason(body, url, is_complete=True) == reason
