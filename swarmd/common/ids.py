"""Object IDs in SwarmKit's format: 25 base-36 digits derived from 17 random bytes."""

from random import Random
from typing import Final

_DIGITS: Final = "0123456789abcdefghijklmnopqrstuvwxyz"
LENGTH: Final = 25
_RANDOM_BYTES: Final = 17
_HIGH_BIT: Final = 0x80  # guarantees enough digits


def new_id(random: Random) -> str:
    """Generate an ID. Outside tests and simulations, pass `random.SystemRandom()`."""
    raw = bytearray(random.randbytes(_RANDOM_BYTES))
    raw[0] |= _HIGH_BIT
    return base36(bytes(raw))[1 : LENGTH + 1]  # the first digit is not uniformly distributed


def base36(raw: bytes) -> str:
    """Encode big-endian bytes in lowercase base 36, without leading zeros."""
    number = int.from_bytes(raw, "big")
    digits = []
    while number:
        number, digit = divmod(number, 36)
        digits.append(_DIGITS[digit])
    return "".join(reversed(digits)) or "0"
