"""Tests for variable substitution in Compose files."""

import re

import pytest
from hypothesis import given
from hypothesis import strategies as st

from swarmd.ctl.compose.errors import ComposeError
from swarmd.ctl.compose.variables import interpolate, substitute

ENVIRONMENT = {"A": "x", "EMPTY": "", "_b1": "y"}
NAMES = st.from_regex(r"[_a-zA-Z][_a-zA-Z0-9]{0,8}", fullmatch=True)


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("$A", "x"),
        ("${A}", "x"),
        ("$A$_b1-z", "xy-z"),
        ("a$${A}", "a${A}"),
        ("$$$A", "$x"),
        ("${NONE}", ""),
        ("${NONE:-d}", "d"),
        ("${NONE-d}", "d"),
        ("${EMPTY:-d}", "d"),
        ("${EMPTY-d}", ""),
        ("${A:-d}", "x"),
        ("${NONE:-a:b-c?d}", "a:b-c?d"),
        ("${A:?why}", "x"),
        ("${EMPTY?why}", ""),
        ("${NONE:-}", ""),
        ("${NONE:-${A}}!", "x!"),
        ("${NONE:-${NONE:-${EMPTY:-d}}}", "d"),
        ("${A:-${NONE:?never looked at}}", "x"),
        ("${NONE:-$2y$10$bcrypt}", "$2y$10$bcrypt"),
        ("${A:+other}${A+other}", "otherother"),
        ("${NONE:+other}${NONE+other}${EMPTY:+other}", ""),
        ("${EMPTY+other}", "other"),
        ("${A:+--to=${_b1}}", "--to=y"),
        ("no variable", "no variable"),
    ],
)
def test_substitution(text: str, expected: str):
    assert expected == substitute(text, ENVIRONMENT)


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("${NONE:?set it}", "the variable NONE must be set: set it"),
        ("${EMPTY:?}", "the variable EMPTY must be set"),
        ("${NONE?my-reason}", "the variable NONE must be set: my-reason"),
        ("a $ b", "invalid variable syntax at character 3; write $$ for a literal $"),
        ("${}", "invalid variable syntax at character 1"),
        ("${1}", "invalid variable syntax at character 1"),
        ("${A", "invalid variable syntax at character 1"),
        ("${NONE:-${A}", "invalid variable syntax at character 1"),
        ("${NONE:?set ${A}}", "the variable NONE must be set: set x"),
        ("${NONE:-" * 99 + "}" * 99, "variables are nested more than 16 deep"),
    ],
)
def test_invalid_syntax_or_missing_required_variable_is_rejected(text: str, message: str):
    with pytest.raises(ComposeError, match=re.escape(message)):
        substitute(text, ENVIRONMENT)


@given(st.text())
def test_escaped_dollars_round_trip(text: str):
    assert text == substitute(text.replace("$", "$$"), {})


@given(NAMES, st.text(), st.text(alphabet=st.characters(exclude_characters="$}")))
def test_default_applies_only_to_unset_or_empty_variable(name: str, value: str, default: str):
    text = f"<${{{name}:-{default}}}>"
    assert f"<{value or default}>" == substitute(text, {name: value})
    assert f"<{default}>" == substitute(text, {})


def test_values_are_interpolated_but_keys_are_not():
    result = interpolate({"$A": ["$A", {"b": "$A"}, 1, None]}, ENVIRONMENT)
    assert {"$A": ["x", {"b": "x"}, 1, None]} == result


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("${NONE:-$A}", "x"),
        ("${NONE:-https://$A/$_b1}", "https://x/y"),
        ("${A:+--to=$_b1}", "--to=y"),
        ("${NONE:-${EMPTY:-$A}}", "x"),
        ("${NONE:-a$$b}", "a$b"),
        ("${NONE:-$2y$10$bcrypt}", "$2y$10$bcrypt"),
        ("${NONE:-^a$}", "^a$"),
    ],
)
def test_deploy_expands_defaults_as_compose_does(text: str, expected: str):
    assert expected == substitute(text, ENVIRONMENT, as_compose=True)
