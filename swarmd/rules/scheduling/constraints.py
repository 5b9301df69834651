"""Parse placement constraints of the form KEY==VALUE or KEY!=VALUE.

workers.manager.common.placement.constraints evaluates them against nodes.
"""

import re
from collections.abc import Iterable
from dataclasses import dataclass
from typing import Final

from swarmd.errors import SwarmError

_KEY: Final = re.compile(r"[a-z_][a-z0-9\-_.]+", re.ASCII | re.IGNORECASE)
# Values exclude characters such as <, > and ~, which are reserved for future operators.
_VALUE: Final = re.compile(r"[a-z0-9:\-_\t\n\f\r .*()?+\[\]\\^$|/]+", re.ASCII | re.IGNORECASE)
_OPERATORS: Final = ("==", "!=")


class InvalidConstraintError(SwarmError):
    """A malformed constraint. The status is UNKNOWN, as in SwarmKit."""


@dataclass(frozen=True, slots=True)
class Constraint:
    """A parsed constraint. `equal` is True for == and False for !=."""

    key: str
    equal: bool
    value: str

    def holds(self, found: str) -> bool:
        """Return whether a node's value satisfies the constraint, ignoring case."""
        return self.equal == (found.lower() == self.value.lower())


def parse(expressions: Iterable[str]) -> list[Constraint]:
    """Parse the expressions, or raise InvalidConstraintError for the first invalid one."""
    return [_parse(expression) for expression in expressions]


def _parse(expression: str) -> Constraint:
    for operator in _OPERATORS:
        key, separator, value = expression.partition(operator)
        if separator:
            return Constraint(
                _validate_key(key.strip()), operator == "==", _validate_value(value.strip())
            )
    message = f"constraint expected one operator from {', '.join(_OPERATORS)}"
    raise InvalidConstraintError(message)


def _validate_key(text: str) -> str:
    if not _KEY.fullmatch(text):
        message = f"key '{text}' is invalid"
        raise InvalidConstraintError(message)
    return text


def _validate_value(text: str) -> str:
    if not _VALUE.fullmatch(text):
        message = f"value '{text}' is invalid"
        raise InvalidConstraintError(message)
    return text
