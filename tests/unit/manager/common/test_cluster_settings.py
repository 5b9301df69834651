"""Tests for the table of cluster settings and their storage."""

from collections.abc import AsyncIterator

import pytest

from swarmd.api.protos.settings_pb2 import Setting, UpdateSettingsRequest
from swarmd.errors import InvalidArgumentError
from swarmd.store import MemoryBackend, Store
from swarmd.store.redaction import redact
from tests.fakes.clock import FakeClock
from tests.support.objects.store_helpers import add
from workers.manager.common.cluster_settings import SettingsApi, read


@pytest.fixture
async def store() -> AsyncIterator[Store]:
    async with Store(MemoryBackend(), FakeClock()) as store:
        yield store


async def update(store: Store, **values: str) -> dict[str, str]:
    response = await SettingsApi(store).UpdateSettings(UpdateSettingsRequest(values=values), None)
    return dict(response.values)


async def test_settings_are_typed_and_an_empty_value_restores_the_default(store):
    await update(store, exec="disabled", mass_failure_threshold="30%", alert_interval="1h")
    settings = read(store.view())
    assert (settings.exec, settings.mass_failure_threshold) == (False, 30)
    assert (await update(store, exec=""))["exec"] == "enabled"
    assert (read(store.view()).exec, read(store.view()).alert_interval) == (True, 3600)


@pytest.mark.parametrize(
    ("name", "value"),
    [
        ("exec", "maybe"),
        ("mass_failure_threshold", "0.5"),
        ("alert_interval", "0s"),
        ("alert_command", "x" * 5000),
        ("alert_command", "a\0b"),
        ("alert_webhook", "ftp://user:s3cret@example.com"),
        ("alert_webhook", "http://user:s3cret/x@example.com"),
        ("alert_webhook", "http://example.com/s3cret\r\nX: y"),
        ("alert_webhook", "http://a..b/s3cret"),
        ("alert_webhook", "http:///s3cret"),
        ("alert_format", "teams"),
        ("unknown", "1"),
    ],
    ids=range(12),
)
async def test_invalid_value_changes_nothing_and_is_not_quoted_if_secret(store, name, value):
    with pytest.raises(InvalidArgumentError, match=name.replace("_", "-")) as error:
        await update(store, mass_failure_timeout="1m", **{name: value})
    assert "s3cret" not in str(error.value)
    assert len(store.view().settings) == 0


@pytest.mark.parametrize(
    ("url", "shown"),
    [
        ("https://u:s3cret@example.com:8443", "https://***@example.com:8443"),
        ("https://example.com/services/s3cret", "https://example.com/***"),
        ("http://[::1]/?key=s3cret", "http://[::1]/***"),
    ],
)
async def test_webhook_credentials_are_not_shown(store, url, shown):
    assert (await update(store, alert_webhook=url))["alert_webhook"] == shown
    assert "s3cret" not in str(redact(store.view().settings.get("alert_webhook")))
    assert read(store.view()).alert_webhook == url


async def test_values_of_a_later_release_are_preserved_and_fail_safe(store):
    await add(store, Setting(id="exec", value="audited"), Setting(id="future", value="1"))
    assert "future" not in await update(store, alert_interval="1m")
    assert not read(store.view()).exec
    assert store.view().settings.get("future") is not None
