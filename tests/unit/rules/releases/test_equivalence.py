"""A new spec keeps the stored form of equivalent settings, and loses no real change."""

import pytest
from google.protobuf import text_format

from swarmd import api
from swarmd.rules.releases.equivalence import keep_stored_form

PINNED = f"app:latest@sha256:{'0' * 64}"


def spec(text: str) -> api.ServiceSpec:
    result = api.ServiceSpec()
    text_format.Merge(f"container {{image: 'app'}} {text}", result.task)
    return result


def updated(stored: str, text: str) -> api.ServiceSpec:
    result = spec(text)
    keep_stored_form(result, spec(stored))
    return result


@pytest.mark.parametrize(
    ("first", "second"),
    [
        ("", "container {privileges {} dns_config {}} resources {limits {}} placement {}"),
        ("", "restart {condition: ANY delay {seconds: 5} window {}}"),
        ("", "container {image: 'docker.io/library/app:latest'}"),
        ("container {env: ['A=1', 'B=2']}", "container {env: ['B=2', 'A=1']}"),
        (
            "placement {platforms {os: 'linux'}}",
            "placement {platforms [{os: 'linux'}, {os: 'unknown' architecture: 'unknown'}]}",
        ),
    ],
)
def test_equivalent_setting_keeps_its_form_even_if_another_changes(first, second):
    for change in ("", " container {user: 'new'}"):
        assert spec(first + change) == updated(first, second + change)
        assert spec(second + change) == updated(second, first + change)


@pytest.mark.parametrize(
    ("first", "second"),
    [
        ("", "force_update: 1"),
        ("", "restart {}"),
        ("", "restart {condition: ANY delay {}}"),
        ("", "log_driver {}"),
        ("", "container {init {}}"),
        ("", "container {stop_grace_period {}}"),
        ("", "container {privileges {no_new_privileges: true}}"),
        ("", f"container {{image: '{PINNED}'}}"),
        ("", "container {image: 'host'} restart {condition: ANY delay {seconds: 5}}"),
        ("container {args: ['a', 'b']}", "container {args: ['b', 'a']}"),
        ("container {env: ['A=1', 'A=2']}", "container {env: ['A=2', 'A=1']}"),
        ("container {hosts: ['::1 a', '::2 a']}", "container {hosts: ['::2 a', '::1 a']}"),
        (
            "container {image: 'host' secrets {file {mode: 256}}}",
            "container {image: 'host' secrets {file {mode: 256 uid: '0'}}}",
        ),
    ],
)
def test_real_change_is_kept(first, second):
    assert spec(second) == updated(first, second)
    assert spec(first) == updated(second, first)
