"""Tests for Docker-compatible YAML parsing and its limits."""

import time

import pytest

from swarmd.ctl.compose import yaml_reader
from swarmd.ctl.compose.errors import ComposeError


def read(text: str, encoding: str = "utf-8") -> object:
    return yaml_reader.read("f.yml", text.encode(encoding)).value


def read_error(text: str | bytes) -> str:
    data = text if isinstance(text, bytes) else text.encode()
    with pytest.raises(ComposeError) as caught:
        yaml_reader.read("f.yml", data)
    return str(caught.value)


@pytest.mark.parametrize(
    ("text", "value"),
    [
        ("yes", "yes"),
        ("on", "on"),
        ("n", "n"),
        ("true", True),
        ("FALSE", False),
        ("~", None),
        ("", None),
        ("22:22", "22:22"),
        ("2020-01-01", "2020-01-01"),
        ("0640", 0o640),
        ("0o17", 15),
        ("0x1F", 31),
        ("0b101", 5),
        ("-12", -12),
        ("1_000", 1000),
        ("0", 0),
        ("3.8", 3.8),
        ("1e3", 1000.0),
        (".5", 0.5),
        ("1.2.3", "1.2.3"),
        ("08", 8),
        ("=", "="),
        ("_", "_"),
        ("9" * 40, "9" * 40),
        ("'1'", "1"),
        ("!!str 1", "1"),
        ("!!int 1", 1),
        ('"a\\tb"', "a\tb"),
        ("|\n  a\n  b\n", "a\nb\n"),
        (">-\n  a\n  b\n", "a b"),
    ],
)
def test_scalars_resolve_as_in_docker(text: str, value: object):
    document = read(f"a: {text}\n")
    assert {"a": value} == document
    assert type(value) is (
        int if isinstance(document["a"], yaml_reader.Octal) else type(document["a"])
    )


def test_anchors_and_merges_are_expanded():
    text = """
x-a: &a {image: host, user: root}
x-b: &b {image: other, tty: true}
one: {<<: *a, user: bob}
two: {<<: [*a, *b]}
three: {<<: *one}
"""
    with pytest.raises(ComposeError, match="undefined anchor: define it"):
        read(text)
    document = read(text.replace("one: {", "one: &one {"))
    assert {"image": "host", "user": "bob"} == document["one"]
    assert {"image": "host", "user": "root", "tty": True} == document["two"]
    assert document["one"] == document["three"]


def test_line_numbers_are_recorded():
    document = yaml_reader.read("f.yml", b"a:\n  - b\n  - c: 1\n\nd: 2\n")
    assert 3 == document.line(("a", 1, "c"))
    assert 5 == document.line(("d", "nothing", "there"))


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("", "f.yml: is empty"),
        ("a: 1\na: 2\n", "f.yml:2: duplicate key 'a'"),
        ("a:\n  b: 1\n\tc: 2\n", "line 3, column 1: found a tab; indent with spaces"),
        ("a: [1, 2\n", "line 2, column 1: did not find expected ',' or ']'"),
        ("a: 1\n---\nb: 2\n", "f.yml:2: contains more than one document"),
        ("1: a\n", "f.yml:1: 1 is not a valid key: put it in quotes"),
        ("[a]: b\n", "a list or mapping is not a valid key"),
        ("a: !!set x\n", "f.yml:1: unsupported tag !!set"),
        ("a: !!binary x\n", "unsupported tag !!binary"),
        ("a: !!int x\n", "the value does not match its tag !!int"),
        ("a: *b\n", "f.yml:1: undefined anchor: define it"),
        ("a: &a [*a]\n", "undefined anchor: define it"),
        ("a: {<<: 1}\n", "<< takes a mapping, or a list of mappings"),
        ("a:\xa0b\nc: d\n", "invalid YAML: line 1, column 3: found a no-break space"),
        ("a: \x01\n", "invalid YAML: unacceptable character #x0001"),
        (b"a: b\nc: \xff\n", "f.yml:2: is not UTF-8 text"),
    ],
)
def test_invalid_document_is_reported_with_line(text: str | bytes, message: str):
    assert message in read_error(text)


def test_json_surrogate_pairs_are_decoded():
    text = r'{"a": "\ud83d\ude80 \\ud83d\\ude80 \u00e9", "b": "\/"}'
    assert {"a": "\U0001f680 \\ud83d\\ude80 é", "b": "/"} == read(text)


def test_surrogate_pairs_are_decoded_only_in_quoted_yaml():
    assert {"a": ["\U0001f680"]} == read('a: ["\\ud83d\\ude80",]  # a rocket\n')
    assert {"a": "\\ud83d\\ude80"} == read("a: \\ud83d\\ude80\n")


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16", "utf-32"])
def test_byte_order_mark_selects_encoding(encoding: str):
    assert {"ö": "ß"} == read("ö: ß\r\n", encoding)


def test_byte_order_mark_is_stripped():
    assert {"a": 1} == yaml_reader.read("f.yml", b"\xef\xbb\xbfa: 1\n").value


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("#" * (10 << 20), "is too long: the limit for a Compose file is 4 MiB"),
        ("[" * 100_000, "is nested more than 64 deep"),
        ("a: " + "{b: " * 100_000, "is nested more than 64 deep"),
        ("- 1\n" * 300_000, "has more than 200000 values"),
        (
            "a0: &a0 [x, x, x, x, x, x, x, x, x, x]\n"
            + "".join(f"a{n}: &a{n} [{', '.join([f'*a{n - 1}'] * 10)}]\n" for n in range(1, 30)),
            "values after alias expansion",
        ),
    ],
    ids=["10 MiB", "deep lists", "deep mappings", "many values", "alias bomb"],
)
def test_oversized_document_is_rejected_quickly(text: str, message: str):
    started = time.process_time()
    assert message in read_error(text)
    assert 10 > time.process_time() - started
