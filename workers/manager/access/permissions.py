"""The roles that one Unix user has, according to the stored grants."""

from collections.abc import Iterable
from typing import Final, TypeAlias

from swarmd import api
from swarmd.api import labels
from swarmd.api.protos.access_pb2 import Grant
from swarmd.errors import PermissionDeniedError
from swarmd.security.identity import UnixAccount

Role: TypeAlias = Grant.Role.ValueType
_MAX_ACTION_LENGTH: Final = 160  # leaves room for the missing permission in a journal entry


class RefusedError(PermissionDeniedError):
    """The caller's roles do not permit a call. The journal records it."""


def stack_of(annotations: api.Annotations) -> str:
    """Return the stack of an object, or "" if it has none."""
    return annotations.labels.get(labels.STACK, "")


def role_name(role: Role) -> str:
    return Grant.Role.Name(role).lower()


def describe_scope(stack: str) -> str:
    return f"stack {stack}" if stack else "the whole cluster"


class Permissions:
    """The grants that apply to one user.

    An empty stack name stands for the objects outside any stack, which only a grant for the whole
    cluster covers.
    """

    def __init__(self, account: UnixAccount, grants: Iterable[Grant]) -> None:
        self.user = account.user
        self.grants = [
            grant
            for grant in grants
            if grant.role in Grant.Role.values()
            and (grant.user == account.user if grant.user else grant.group in account.groups)
        ]

    @property
    def is_admin(self) -> bool:
        return self.has(Grant.ADMIN, "")

    def grants_for(self, role: Role, stack: str) -> list[Grant]:
        """Return the grants that give at least this role in the stack."""
        return [grant for grant in self.grants if grant.role >= role and grant.stack in ("", stack)]

    def has(self, role: Role, stack: str) -> bool:
        return bool(self.grants_for(role, stack))

    def require(self, role: Role, stack: str, action: str) -> None:
        """Raise RefusedError unless the user has at least this role in the stack."""
        if not self.has(role, stack):
            scope = "" if role == Grant.ADMIN else f" for {describe_scope(stack)}"
            raise self.refuse(action, f"the {role_name(role)} role{scope}")

    def require_anywhere(self, role: Role, action: str) -> None:
        """Raise RefusedError unless the user has at least this role in some stack."""
        if not any(grant.role >= role for grant in self.grants):
            raise self.refuse(action, f"the {role_name(role)} role")

    def refuse(self, action: str, missing: str) -> RefusedError:
        """Return the error for an action, which completes the sentence "USER cannot …"."""
        if len(action) > _MAX_ACTION_LENGTH:
            action = f"{action[:_MAX_ACTION_LENGTH]}…"
        return RefusedError(f"permission denied: {self.user} cannot {action}: requires {missing}")
