"""Parsing of Engine API query parameters and filters."""

import pytest

from workers.web.engine_api import queries
from workers.web.http.messages import HttpError


@pytest.mark.parametrize(
    "text", ['{"name":{"web":true}}', '{"name":{"web":false}}', '{"name":["web"]}']
)
def test_filters_accept_map_and_list_forms(text):
    assert {"name": ["web"]} == queries.parse_filters({"filters": text}, ["name"])


@pytest.mark.parametrize("text", ["", "{}", "null", '{"name":{}}'])
def test_empty_filters(text):
    assert {} == queries.parse_filters({"filters": text}, ["name"])


@pytest.mark.parametrize("text", ["{", "[]", '"x"', '{"name":1}', '{"name":[1]}', "[" * 100_000])
def test_malformed_filters_are_rejected(text):
    with pytest.raises(HttpError, match="invalid filter"):
        queries.parse_filters({"filters": text}, ["name"])


def test_unknown_filter_is_rejected_by_name():
    with pytest.raises(HttpError, match="invalid filter 'colour'"):
        queries.parse_filters({"filters": '{"colour":["red"]}'}, ["name"])


@pytest.mark.parametrize(
    ("text", "expected"), [("1", True), ("True", True), ("no", False), ("", False)]
)
def test_lenient_boolean(text, expected):
    assert expected is queries.is_set({"force": text}, "force")


def test_strict_boolean_accepts_only_go_syntax():
    assert queries.is_true({"status": "True"}, "status")
    with pytest.raises(HttpError, match='parsing "yes": invalid syntax'):
        queries.is_true({"status": "yes"}, "status")


@pytest.mark.parametrize("text", ["", "x", "-1", "1.0", "²"])
def test_version_must_be_unsigned_integer(text):
    with pytest.raises(HttpError, match=f"invalid node version '{text}'"):
        queries.parse_version({"version": text}, "node")
    assert 7 == queries.parse_version({"version": "7"}, "node")
