"""Queries, by Docker's rules."""

import pytest

from workers.web.engine_api import queries
from workers.web.http.messages import HttpError


@pytest.mark.parametrize(
    "text", ['{"name":{"web":true}}', '{"name":{"web":false}}', '{"name":["web"]}']
)
def test_filters_come_in_two_forms(text):
    assert {"name": ["web"]} == queries.parse_filters({"filters": text}, ["name"])


@pytest.mark.parametrize("text", ["", "{}", "null", '{"name":{}}'])
def test_no_filter_is_none(text):
    assert {} == queries.parse_filters({"filters": text}, ["name"])


@pytest.mark.parametrize("text", ["{", "[]", '"x"', '{"name":1}', '{"name":[1]}', "[" * 100_000])
def test_what_is_no_filter_is_refused(text):
    with pytest.raises(HttpError, match="invalid filter"):
        queries.parse_filters({"filters": text}, ["name"])


def test_an_unknown_filter_is_named():
    with pytest.raises(HttpError, match="invalid filter 'colour'"):
        queries.parse_filters({"filters": '{"colour":["red"]}'}, ["name"])


@pytest.mark.parametrize(("text", "yes"), [("1", True), ("True", True), ("no", False), ("", False)])
def test_a_lenient_switch(text, yes):
    assert yes is queries.is_set({"force": text}, "force")


def test_a_strict_switch_takes_gos_words_alone():
    assert queries.is_true({"status": "True"}, "status")
    with pytest.raises(HttpError, match='parsing "yes": invalid syntax'):
        queries.is_true({"status": "yes"}, "status")


@pytest.mark.parametrize("text", ["", "x", "-1", "1.0", "²"])
def test_a_version_is_a_whole_number(text):
    with pytest.raises(HttpError, match=f"invalid node version '{text}'"):
        queries.parse_version({"version": text}, "node")
    assert 7 == queries.parse_version({"version": "7"}, "node")
