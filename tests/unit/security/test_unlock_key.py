"""Tests for SwarmKit's unlock key format."""

from random import Random

import pytest

from swarmd.errors import InvalidArgumentError
from swarmd.security import unlock_key

KEY = bytes(range(32))
TEXT = "SWMKEY-1-AAECAwQFBgcICQoLDA0ODxAREhMUFRYXGBkaGxwdHh8"


def test_encoding_matches_swarmkit():
    assert TEXT == unlock_key.encode(KEY)


@pytest.mark.parametrize("text", [TEXT, f"  {TEXT}\n", f"{TEXT}=", f"\ufeff{TEXT}\r\n"])
def test_parse_tolerates_whitespace_padding_and_bom(text):
    assert KEY == unlock_key.parse(text)


def test_round_trip():
    key = unlock_key.generate(Random(1))
    assert key == unlock_key.parse(unlock_key.encode(key))


@pytest.mark.parametrize(
    "text",
    ["", "SWMKEY-1-", "SWMKEY-2-" + TEXT[9:], TEXT[9:], TEXT[:-1], TEXT + "AA", "SWMKEY-1-é"],
)
def test_invalid_key_is_rejected_without_echoing_it(text):
    with pytest.raises(InvalidArgumentError, match="invalid unlock key") as caught:
        unlock_key.parse(text)
    assert len(text) < 10 or text not in str(caught.value)
