"""The base of the generated classes in `json_messages`."""

from typing import Any, ClassVar

Fields = dict[str, Any]
"""A message in the form of `swarmd.rules.json_form`, which omits default values."""


class Message:
    """A received message."""

    _nested: ClassVar[dict[str, type["Message"]]] = {}

    def __init__(self, fields: Fields | None = None) -> None:
        self.fields = fields or {}
        vars(self).update(self.fields)
        for name in self.fields.keys() & self._nested.keys():
            value, kind = self.fields[name], self._nested[name]
            setattr(self, name, list(map(kind, value)) if isinstance(value, list) else kind(value))

    def __bool__(self) -> bool:
        return bool(self.fields)
