"""The roles that one Unix user has, according to the stored grants."""

from collections.abc import Callable, Iterable
from typing import Final, NamedTuple, TypeAlias, TypeVar

from swarmd import api
from swarmd.api.protos.access_pb2 import Grant
from swarmd.errors import PermissionDeniedError
from swarmd.rules import labels
from swarmd.rules.grants import role_of, select
from swarmd.security.identity import UnixAccount

Role: TypeAlias = Grant.Role.ValueType
_MAX_ACTION_LENGTH: Final = 160  # leaves room for the missing permission in a journal entry
_Item = TypeVar("_Item")


class Reason(NamedTuple):
    """The parts of the sentence "USER cannot ACTION DETAIL: requires MISSING"."""

    user: str
    action: str
    detail: str
    missing: str


class RefusedError(PermissionDeniedError):
    """The caller's roles do not permit a call. The journal records it."""

    def __init__(self, *reasons: Reason) -> None:
        self.reasons = reasons
        # Objects with the same fault share a line, because the length of a status is limited.
        names: dict[Reason, list[str]] = {}
        for reason in dict.fromkeys(reasons):
            verb, _, name = reason.action.rpartition(" ")
            names.setdefault(reason._replace(action=verb), []).append(name)
        lines = (
            f"{user} cannot {f'{verb} ' if verb else ''}{' or '.join(group)}{detail}: requires"
            f" {missing}"
            for (user, verb, detail, missing), group in names.items()
        )
        super().__init__("permission denied: " + "\n".join(lines))


def raise_all(errors: Iterable[RefusedError]) -> None:
    """Raise one error with the reasons of all, if there are any."""
    if reasons := [reason for error in errors for reason in error.reasons]:
        raise RefusedError(*reasons)


def check_each(items: Iterable[_Item], check: Callable[[_Item], object]) -> None:
    """Check every item, even after a refusal, and then raise all refusals as one."""
    errors = []
    for item in items:
        try:
            check(item)
        except RefusedError as error:
            errors.append(error)
    raise_all(errors)


def check_all(*checks: Callable[[], object]) -> None:
    """Run every check, even after a refusal, and then raise all refusals as one."""
    check_each(checks, lambda check: check())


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
        self.supplied: frozenset[str] = frozenset()
        """The digests of the artifacts that the user has recently uploaded or downloaded."""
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
        return select(self.grants, role, stack)

    def has(self, role: Role, stack: str) -> bool:
        return bool(self.grants_for(role, stack))

    def require(self, role: Role, stack: str, action: str) -> None:
        """Raise RefusedError unless the user has at least this role in the stack."""
        if not self.has(role, stack):
            scope = "" if role == Grant.ADMIN else f" for {describe_scope(stack)}"
            raise self.refuse(action, f"the {role_name(role)} role{scope}")

    def require_anywhere(self, role: Role, action: str) -> None:
        """Raise RefusedError unless the user has at least this role in some stack."""
        if not any(role_of(grant) >= role for grant in self.grants):
            raise self.refuse(action, f"the {role_name(role)} role")

    def refuse(self, action: str, missing: str, detail: str = "") -> RefusedError:
        """Return the error for an action, which completes the sentence "USER cannot …"."""
        return RefusedError(Reason(self.user, _shorten(action), _shorten(detail), missing))


def _shorten(text: str) -> str:
    return text if len(text) <= _MAX_ACTION_LENGTH else f"{text[:_MAX_ACTION_LENGTH]}…"
