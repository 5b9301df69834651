"""Validate and describe grants."""

import re
from typing import Final

from swarmd.api.protos.access_pb2 import Grant
from swarmd.errors import InvalidArgumentError
from workers.manager.access.permissions import describe_scope, role_name

_SUBJECT: Final = re.compile(r"[^\s:](?:[^:]{0,254}[^\s:])?")  # directory services allow spaces
_NUMBER: Final = re.compile(r"(UID )?[0-9]+")  # the second form stands for a user without a name
_RUN_AS: Final = re.compile(r"[A-Za-z0-9_][\w.@-]{0,63}", re.ASCII)
_STACK: Final = re.compile(r"[A-Za-z0-9][\w-]{0,62}", re.ASCII)
_MAX_PORT: Final = 65_535
_MAX_UID: Final = 2**31 - 1  # larger values can wrap to 0


def key(grant: Grant) -> tuple[str, str, str]:
    """Return the fields that no two grants share."""
    return grant.group, grant.user, grant.stack


def describe_subject(grant: Grant) -> str:
    return f"user {grant.user}" if grant.user else f"group {grant.group}"


def describe(grant: Grant) -> str:
    """Return a phrase that includes every setting of the grant."""
    text = f"{role_name(grant.role)} of {describe_scope(grant.stack)} for {describe_subject(grant)}"
    if grant.run_as:
        text += f", as {' or '.join(grant.run_as)}"
    if grant.ports:
        text += f", with ports {' and '.join(f'{item.first}-{item.last}' for item in grant.ports)}"
    return text


def validate_subject(grant: Grant) -> None:
    if bool(grant.user) == bool(grant.group):
        raise InvalidArgumentError("specify either a user or a group")
    name = grant.user or grant.group
    if not (_SUBJECT.fullmatch(name) and name.isprintable()) or _NUMBER.fullmatch(name):
        raise InvalidArgumentError(f"invalid name {name[:80]!r}: use the name of a user or group")


def validate(grant: Grant) -> None:
    """Raise InvalidArgumentError if the grant is ambiguous, or would give more than its role."""
    validate_subject(grant)
    if grant.role == Grant.NONE or grant.role not in Grant.Role.values():
        raise InvalidArgumentError("the role must be viewer, operator, deployer or admin")
    if grant.user == "root":
        raise InvalidArgumentError("root is always an admin, and a role cannot limit it")
    if grant.stack and not _STACK.fullmatch(grant.stack):
        raise InvalidArgumentError(
            f"invalid stack name {grant.stack[:80]!r}: use letters, digits, - and _"
        )
    if grant.role == Grant.ADMIN and grant.stack:
        raise InvalidArgumentError(
            "an admin can become root on every node, so the role cannot be limited to a stack:"
            " grant deployer instead, or omit --stack"
        )
    if grant.role == Grant.DEPLOYER:
        _validate_deployer(grant)
    elif grant.run_as or grant.ports:
        raise InvalidArgumentError("--run-as and --port apply only to the deployer role")


def root_error(name: str) -> InvalidArgumentError:
    return InvalidArgumentError(
        f"--run-as {name}: a deployer cannot run tasks as root: name another user, or grant admin"
    )


def _validate_deployer(grant: Grant) -> None:
    if not grant.run_as:
        raise InvalidArgumentError("a deployer needs --run-as, the Unix user of its tasks")
    for name in grant.run_as:
        if not _RUN_AS.fullmatch(name):
            raise InvalidArgumentError(f"invalid --run-as {name[:80]!r}: use a user's name or ID")
        if name == "root" or (name.isdecimal() and not 0 < int(name) <= _MAX_UID):
            raise root_error(name)
    for item in grant.ports:
        if not 1 <= item.first <= item.last <= _MAX_PORT:
            raise InvalidArgumentError(
                f"invalid --port {item.first}-{item.last}: use an ascending range from 1 to 65535"
            )
