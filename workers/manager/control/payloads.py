"""Validation and update rules shared by secrets and configs."""

from swarmd import api
from swarmd.errors import InvalidArgumentError
from swarmd.rules.releases import payloads

Spec = api.SecretSpec | api.ConfigSpec


def check_size(kind: str, data: bytes) -> None:
    """Reject data that is empty or too large for a task assignment."""
    if problem := payloads.size_error(kind, len(data)):
        raise InvalidArgumentError(problem)


def relabel(old: Spec, new: Spec) -> None:
    """Copy the new labels. Raises InvalidArgumentError if the name or data would change.

    The data is immutable because running tasks already have it. An update may omit it, since
    clients cannot read a secret's data.
    """
    renamed = old.annotations.name != new.annotations.name
    if renamed or (new.data and new.data != old.data):
        raise InvalidArgumentError("only updates to Labels are allowed")
    old.annotations.labels.clear()
    old.annotations.labels.update(new.annotations.labels)
