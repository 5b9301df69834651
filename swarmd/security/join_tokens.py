"""Generate, parse and compare join tokens.

    SWMTKN-1-<SHA-256 of the root CA, base 36, 50 digits>-<16 random bytes, base 36, 25 digits>

Version 2 adds a 0 or 1 before the digest, which indicates whether the cluster requires FIPS mode.
"""

import hmac
import re
from dataclasses import dataclass
from random import Random
from typing import Final

from swarmd.common.ids import base36
from swarmd.errors import InvalidArgumentError

_SECRET_BYTES: Final = 16
_SECRET_DIGITS: Final = 25
_DIGEST_DIGITS: Final = 50
_DIGEST_BITS: Final = 256
_TOKEN_PATTERN: Final = re.compile(r"SWMTKN-(?:1|2-([01]))-([0-9a-z]{50})-([0-9a-z]{25})")


@dataclass(frozen=True, slots=True)
class JoinToken:
    """A parsed join token. The root CA digest identifies the cluster."""

    root_digest: str
    secret: str
    fips: bool


def generate(root_digest: str, rng: Random) -> str:
    """Generate a token for the cluster with this root CA digest (sha256:…)."""
    root = base36(bytes.fromhex(root_digest.removeprefix("sha256:")))
    secret = base36(rng.randbytes(_SECRET_BYTES))
    return f"SWMTKN-1-{root.zfill(_DIGEST_DIGITS)}-{secret.zfill(_SECRET_DIGITS)}"


def parse(token: str) -> JoinToken:
    """Parse a token. Raises InvalidArgumentError, whose message never includes the token."""
    match = _TOKEN_PATTERN.fullmatch(token)
    digest = int(match[2], 36) if match else 0
    if match is None or digest.bit_length() > _DIGEST_BITS:
        raise InvalidArgumentError("invalid join token")
    return JoinToken(f"sha256:{digest:064x}", match[3], fips=match[1] == "1")


def matches(token: str, expected: str) -> bool:
    """Compare tokens in constant time. No token matches an empty `expected`."""
    return bool(expected) and hmac.compare_digest(token.encode(), expected.encode())
