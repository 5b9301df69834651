"""A placement constraint as it is written: KEY==VALUE or KEY!=VALUE (pure).

What its key means for a node, workers.manager.placement.constraints knows.
"""

import re
from collections.abc import Iterable
from dataclasses import dataclass
from typing import Final

from swarmd.errors import SwarmError

_KEY: Final = re.compile(r"[a-z_][a-z0-9\-_.]+", re.ASCII | re.IGNORECASE)
# Characters that a later operator could need (<, >, ~ …) stay out of values.
_VALUE: Final = re.compile(r"[a-z0-9:\-_\t\n\f\r .*()?+\[\]\\^$|/]+", re.ASCII | re.IGNORECASE)
_OPERATORS: Final = ("==", "!=")


class InvalidConstraintError(SwarmError):
    """Clients know it by UNKNOWN, SwarmKit's code for it."""


@dataclass(frozen=True, slots=True)
class Constraint:
    """One expression: the key's value is (`equal`) or is not the one given."""

    key: str
    equal: bool
    value: str

    def holds(self, found: str) -> bool:
        """Whether a node whose value is `found` satisfies this."""
        return self.equal == (found.lower() == self.value.lower())


def parse(expressions: Iterable[str]) -> list[Constraint]:
    """The constraints in the order given; raises InvalidConstraintError for the first bad one."""
    return [_parse(expression) for expression in expressions]


def _parse(expression: str) -> Constraint:
    for operator in _OPERATORS:
        key, found, value = expression.partition(operator)
        if found:
            return Constraint(_key(key.strip()), operator == "==", _value(value.strip()))
    message = f"constraint expected one operator from {', '.join(_OPERATORS)}"
    raise InvalidConstraintError(message)


def _key(text: str) -> str:
    if not _KEY.fullmatch(text):
        message = f"key '{text}' is invalid"
        raise InvalidConstraintError(message)
    return text


def _value(text: str) -> str:
    if not _VALUE.fullmatch(text):
        message = f"value '{text}' is invalid"
        raise InvalidConstraintError(message)
    return text
