"""Block-scoped template variables. An inner declaration shadows outer ones."""

from collections.abc import Iterator
from contextlib import contextmanager

from swarmd.rules.templates.errors import TemplateError


class Scope:
    """A variable table with constant-time lookup."""

    def __init__(self) -> None:
        self._values: dict[str, list[object]] = {}
        self._declared: list[str] = []

    def __contains__(self, name: str) -> bool:
        return bool(self._values.get(name))

    def __getitem__(self, name: str) -> object:
        return self._stack(name)[-1]

    def declare(self, name: str, value: object = None) -> None:
        """Declare a variable, until the end of the block."""
        self._values.setdefault(name, []).append(value)
        self._declared.append(name)

    def assign(self, name: str, value: object) -> None:
        """Assign to the innermost variable of that name."""
        self._stack(name)[-1] = value

    @contextmanager
    def block(self) -> Iterator[None]:
        """Open a block. Variables declared inside it go out of scope on exit."""
        mark = len(self._declared)
        try:
            yield
        finally:
            while len(self._declared) > mark:
                self._values[self._declared.pop()].pop()

    def _stack(self, name: str) -> list[object]:
        values = self._values.get(name)
        if not values:
            raise TemplateError(f'template: expansion: undefined variable "{name}"')
        return values
