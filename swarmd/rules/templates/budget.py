"""Limits on the cost of expanding a template.

Templates are user input, and a few nested loops could otherwise run indefinitely. The limits are
far above what a real spec needs, and keep expansion under one second.
"""

from typing import Final

from swarmd.rules.templates.errors import TemplateError

_MAX_STEPS: Final = 50_000
_MAX_CHARACTERS: Final = 8_000_000


class Budget:
    """The remaining number of steps and characters."""

    def __init__(self, steps: int = _MAX_STEPS, characters: int = _MAX_CHARACTERS) -> None:
        self._steps = self._max_steps = steps
        self._characters = self._max_characters = characters

    def step(self) -> None:
        """Count one step, and raise TemplateError if the limit is exceeded."""
        self._steps -= 1
        if self._steps < 0:
            raise TemplateError(f"template: expansion: requires more than {self._max_steps} steps")

    def spend(self, characters: int) -> None:
        """Count processed characters, and raise TemplateError if the limit is exceeded."""
        self._characters -= characters
        if self._characters < 0:
            raise TemplateError(
                f"template: expansion: processes more than {self._max_characters} characters"
            )
