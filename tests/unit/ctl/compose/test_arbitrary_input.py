"""Property tests: any input produces specs or a ComposeError, and `stack config` round-trips."""

import contextlib
import json
from collections.abc import Callable
from typing import Any

import pytest
import yaml
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from swarmd.ctl.compose import commands, service_options, validators, yaml_reader
from swarmd.ctl.compose.errors import ComposeError
from swarmd.ctl.compose.schema import FILE
from swarmd.ctl.compose.stack import build_stack
from swarmd.ctl.compose.yaml_writer import write
from tests.support.objects.compose import load, make_context, project, schema_errors

CONTEXT = make_context({"f": b"A=1\nB\n"}, HOME="/home/me", A="1", B="yes", C="$x")
TEXTS = st.one_of(
    st.sampled_from(
        ["", "a", "f", "yes", "0o17", "1e3", "08", "$$", "${A}", "$B", "${C:-d}", "a=b", "1:2", " "]
    ),
    st.text(max_size=12),
)
JUNK = st.recursive(
    st.one_of(st.none(), st.booleans(), st.integers(), st.floats(), TEXTS),
    lambda inner: st.one_of(st.lists(inner, max_size=3), st.dictionaries(TEXTS, inner, max_size=3)),
    max_leaves=6,
)
NAMES = st.sampled_from(["web", "db", "a.b", "default"])


def _fields(validator: validators.Fields) -> st.SearchStrategy[Any]:
    keys = {
        key: st.deferred(lambda field=field: values_for(field))
        for key, field in validator.known.items()
    }
    required = {key: keys.pop(key) for key in validator.required}
    optional_keys = (
        st.lists(st.sampled_from(sorted(keys)), max_size=5, unique=True) if keys else st.just([])
    )
    return optional_keys.flatmap(
        lambda chosen: st.fixed_dictionaries(required | {key: keys[key] for key in chosen})
    )


STRATEGIES: dict[type, Callable[[Any], st.SearchStrategy[Any]]] = {
    validators.Text: lambda s: st.sampled_from(s.choices) if s.choices else TEXTS,
    validators.Integer: lambda s: st.integers(s.minimum, min(s.maximum, 1 << 40)) | st.just("${A}"),
    validators.Number: lambda _: st.floats(0, 1),
    validators.Boolean: lambda _: st.booleans() | st.just("${B}"),
    validators.Duration: lambda _: st.sampled_from(["5s", "1m30s", "1h", "0s", "1.5ms"]),
    validators.Size: lambda _: st.integers(0, 1 << 40) | st.sampled_from(["1k", "1.5G", "64mb"]),
    validators.ListOf: lambda s: st.lists(values_for(s.item), max_size=3),
    validators.MapOf: lambda s: st.dictionaries(NAMES, values_for(s.item), max_size=3),
    validators.Pairs: lambda _: (
        st.dictionaries(st.text(min_size=1, max_size=5), TEXTS | st.none(), max_size=3)
        | st.lists(st.from_regex("[a-z]{1,3}(=[^\0$]{0,5})?", fullmatch=True), max_size=3)
    ),
    service_options.Labels: lambda _: values_for(validators.Pairs()),
    service_options.OptionValue: lambda s: st.just(s.option.example) | TEXTS,
    validators.Fields: _fields,
    validators.OneOf: lambda s: st.one_of(*map(values_for, s.validators.values())),
    validators.Converted: lambda s: values_for(s.validator),
}


def values_for(validator: validators.Validator) -> st.SearchStrategy[Any]:
    """Return a strategy for values that the validator usually accepts."""
    return STRATEGIES[type(validator)](validator)


def build_or_reject(text: str) -> None:
    with contextlib.suppress(ComposeError):
        loaded = load([("f.yml", text.encode())], CONTEXT)
        build_stack("st", loaded, CONTEXT)
        assert schema_errors(text) == []


_BOUNDED = settings(
    max_examples=40,
    deadline=None,
    suppress_health_check=[HealthCheck.too_slow, HealthCheck.data_too_large],
)


@_BOUNDED
@given(values_for(FILE))
def test_known_keys_raise_only_compose_errors(value: Any):
    build_or_reject(yaml.safe_dump(value))


@_BOUNDED
@given(values_for(FILE), st.data())
def test_corrupted_value_raises_only_compose_errors(value: Any, data: st.DataObject):
    node = value
    while isinstance(node, dict | list) and node:
        key = data.draw(
            st.sampled_from(sorted(node) if isinstance(node, dict) else range(len(node)))
        )
        if not isinstance(node[key], dict | list) or data.draw(st.booleans()):
            node[key] = data.draw(JUNK)
            break
        node = node[key]
    build_or_reject(yaml.safe_dump(value))


@_BOUNDED
@given(st.binary(max_size=200) | st.text(max_size=200).map(lambda text: text.encode()))
def test_arbitrary_bytes_raise_only_compose_errors(data: bytes):
    with contextlib.suppress(ComposeError):
        yaml_reader.read("f.yml", data)


@_BOUNDED
@given(st.text(alphabet="ab:{}[]&*!|>-?,#'\"\n\t <$1", max_size=80))
def test_arbitrary_yaml_raises_only_compose_errors(text: str):
    build_or_reject(text)
    build_or_reject(f"services:\n  a:\n    image: host\n    {text}")


@_BOUNDED
@given(values_for(FILE))
def test_written_project_round_trips(value: Any):
    try:
        first = load([("f.yml", yaml.safe_dump(value).encode())], CONTEXT).value
    except ComposeError:
        return
    assert first == load([("again.yml", write(first).encode())], CONTEXT).value


@given(st.lists(st.text(alphabet=st.characters(exclude_characters="\0"))))
def test_quoted_arguments_round_trip(args: list[str]):
    quoted = " ".join('"' + arg.replace("\\", "\\\\").replace('"', '\\"') + '"' for arg in args)
    assert args == commands.split(quoted) == commands.split(quoted, as_compose=True)


@pytest.mark.parametrize("text", ["yes", "0o17", "1e3", "08", "~", "a: b", "#x", "é\u2028", "null"])
def test_ambiguous_strings_keep_their_type(text: str):
    output = write(project(f"services: {{a: {{image: host, hostname: {json.dumps(text)}}}}}").value)
    assert text == project(output).section("services")["a"]["hostname"]
