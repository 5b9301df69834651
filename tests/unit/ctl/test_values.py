"""Tests for parsing flag values."""

import click
import pytest

from swarmd.ctl.values import (
    PairStrings,
    Strings,
    flatten,
    parse_bytes,
    parse_duration,
    parse_nano_cpus,
    parse_options,
    parse_pairs,
)


def strings(*texts: str) -> list[str]:
    return flatten(Strings().convert(text, None, None) for text in texts)


def test_list_is_comma_separated_and_repeatable():
    assert ["a", "b", "c"] == strings("a,b", "c")


def test_a_quoted_comma_is_part_of_a_value():
    assert ["a,b", "c"] == strings('"a,b",c')


def test_a_line_break_is_part_of_a_value():
    assert ["a\nb", 'say "c"\r\n', ""] == strings('a\nb,"say ""c""\r\n",')


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("A=1,B=2", ("A=1", "B=2")),
        ("LIST=a,b", ("LIST=a,b",)),
        ("A=1,B=2,c", ("A=1,B=2,c",)),
        ("A=1\n2,B=3", ("A=1\n2,B=3",)),  # multi-line file contents
        ("A", ("A",)),
        ("A=", ("A=",)),
        ("PEERS=a=http://a:2380,b=http://b:2380", ("PEERS=a=http://a:2380,b=http://b:2380",)),
        ("BASE=ou=people,dc=example,dc=org", ("BASE=ou=people,dc=example,dc=org",)),
        ("USERS=ann:{SHA}x=,bob:{SHA}y=", ("USERS=ann:{SHA}x=,bob:{SHA}y=",)),
        ('JSON={"a":"eA","b=":1}', ('JSON={"a":"eA","b=":1}',)),
        ("TEXT=one, two=2", ("TEXT=one, two=2",)),
        ("KEY=a\nb", ("KEY=a\nb",)),
        ('"A=1,B=2",C=3', ("A=1,B=2", "C=3")),
    ],
)
def test_value_is_split_only_if_every_part_is_a_plain_pair(text: str, expected: tuple[str, ...]):
    assert expected == PairStrings().convert(text, None, None)


def test_split_notice_does_not_reveal_values(capsys: pytest.CaptureFixture[str]):
    option = click.Option(["-e", "--env"])
    PairStrings().convert("USER=ann,PASSWORD=hush", option, None)
    notice = capsys.readouterr().err
    assert notice.startswith("--env is read as 2 values, USER and PASSWORD; ")
    assert "hush" not in notice


def test_labels_are_pairs():
    assert {"a": "1", "b": "x=y"} == parse_pairs(["a=1", "b=x=y"], "--label")


def test_pair_without_value_is_rejected():
    with pytest.raises(click.BadParameter, match="'a' is not KEY=VALUE"):
        parse_pairs(["a"], "--label")


def test_options_may_lack_a_value():
    assert {"a": "1", "b": ""} == parse_options(["a=1", "b"])


@pytest.mark.parametrize(
    ("text", "expected"),
    [("512", 512), ("4k", 4096), ("512m", 512 << 20), ("1.5g", 3 << 29), ("2GiB", 2 << 30)],
)
def test_sizes_are_powers_of_1024(text: str, expected: int):
    assert expected == parse_bytes(text, "--memory-limit")


@pytest.mark.parametrize("text", ["", "m", "-1", "1x", "1.5.2g"])
def test_invalid_size_is_rejected(text: str):
    with pytest.raises(click.BadParameter, match="is not a size"):
        parse_bytes(text, "--memory-limit")


@pytest.mark.parametrize(
    ("text", "seconds"), [("5s", 5), ("1h30m", 5400), ("300ms", 0.3), ("0s", 0), ("-1s", -1)]
)
def test_durations_use_go_syntax(text: str, seconds: float):
    assert seconds == parse_duration(text, "--restart-delay").ToTimedelta().total_seconds()


@pytest.mark.parametrize(
    "text", ["5 parsecs", "5", "", "1mm", "1d", "2w", "1y", "1h 2m", "9999999h"]
)
def test_invalid_duration_is_rejected(text: str):
    with pytest.raises(click.BadParameter, match="a duration"):
        parse_duration(text, "--restart-delay")


def test_cpus_are_counted_in_billionths():
    assert 500_000_000 == parse_nano_cpus("0.5", "--cpu-limit")


@pytest.mark.parametrize("text", ["0.0000000001", "many", "nan", "inf", "1e30", "1e9999999"])
def test_invalid_cpu_count_is_rejected(text: str):
    with pytest.raises(click.BadParameter):
        parse_nano_cpus(text, "--cpu-limit")
