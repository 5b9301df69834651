"""Tests for SwarmKit's join token format."""

from random import Random

import pytest

from swarmd.errors import InvalidArgumentError
from swarmd.security import join_tokens
from swarmd.security.join_tokens import JoinToken

DIGEST = "sha256:" + "0a" * 32


def test_token_format():
    prefix, version, digest, secret = join_tokens.generate(DIGEST, Random(1)).split("-")
    assert ("SWMTKN", "1") == (prefix, version)
    assert (50, 25) == (len(digest), len(secret))
    assert int("0a" * 32, 16) == int(digest, 36)


def test_each_token_has_new_secret():
    rng = Random(1)
    assert join_tokens.generate(DIGEST, rng) != join_tokens.generate(DIGEST, rng)


def test_round_trip():
    token = join_tokens.generate(DIGEST, Random(1))
    assert JoinToken(DIGEST, token[-25:], fips=False) == join_tokens.parse(token)


@pytest.mark.parametrize("fips", [False, True])
def test_version_2_has_fips_flag(fips):
    token = join_tokens.generate(DIGEST, Random(1)).replace("SWMTKN-1", f"SWMTKN-2-{int(fips)}")
    assert fips == join_tokens.parse(token).fips


@pytest.mark.parametrize(
    "token",
    [
        "",
        "SWMTKN-1",
        "swmtkn-1-" + "0" * 50 + "-" + "0" * 25,
        "SWMTKN-3-" + "0" * 50 + "-" + "0" * 25,
        "SWMTKN-1-" + "0" * 49 + "-" + "0" * 25,
        "SWMTKN-1-" + "0" * 50 + "-" + "0" * 24,
        "SWMTKN-1-" + "z" * 50 + "-" + "0" * 25,  # more than 256 bits
        "SWMTKN-1-" + "A" * 50 + "-" + "0" * 25,
        "SWMTKN-2-" + "0" * 50 + "-" + "0" * 25,
        "SWMTKN-2-2-" + "0" * 50 + "-" + "0" * 25,
        "SWMTKN-1-" + "0" * 50 + "-" + "0" * 25 + "\n",
    ],
)
def test_invalid_token_is_rejected_without_echoing_it(token):
    with pytest.raises(InvalidArgumentError) as caught:
        join_tokens.parse(token)
    assert "invalid join token" == str(caught.value)


def test_empty_expected_token_never_matches():
    assert not join_tokens.matches("", "")


def test_non_ascii_token_does_not_match():
    assert not join_tokens.matches("ü", "SWMTKN")
