"""Validate and describe grants."""

import re
from pathlib import PurePosixPath
from typing import Final

from google.protobuf.unknown_fields import UnknownFieldSet

from swarmd.api.protos.access_pb2 import Grant
from swarmd.errors import InvalidArgumentError
from swarmd.rules.grants import LIMITS_FORMAT, format_limits, role_of, set_limits
from swarmd.rules.networking import domain_names
from workers.manager.control.access.permissions import describe_scope, role_name

_SUBJECT: Final = re.compile(r"[^\s:](?:[^:]{0,254}[^\s:])?")  # directory services allow spaces
_NUMBER: Final = re.compile(r"(UID )?[0-9]+")  # the second form stands for a user without a name
_RUN_AS: Final = re.compile(r"[A-Za-z0-9_][\w.@-]{0,63}", re.ASCII)
_STACK: Final = re.compile(r"[A-Za-z0-9][\w-]{0,62}\*?", re.ASCII)
_OBJECT: Final = re.compile(r"[A-Za-z0-9][\w.-]{0,254}", re.ASCII)
_MIN_MEMORY_BYTES: Final = 6 << 20  # Docker Engine's minimum
_MIN_NANO_CPUS: Final = 10_000_000
_MAX_PORT: Final = 65_535
_MAX_UID: Final = 2**31 - 1  # larger values can wrap to 0


def key(grant: Grant) -> tuple[str, str, str]:
    """Return the fields that no two grants share."""
    return grant.group, grant.user, grant.stack


def describe_subject(grant: Grant) -> str:
    return f"user {grant.user}" if grant.user else f"group {grant.group}"


def describe(grant: Grant) -> str:
    """Return a phrase that includes every setting of the grant."""
    role = role_name(role_of(grant))
    text = f"{role} of {describe_scope(grant.stack)} for {describe_subject(grant)}"
    if grant.run_as:
        text += f", as {' or '.join(grant.run_as)}"
    if grant.ports:
        text += f", with ports {' and '.join(f'{item.first}-{item.last}' for item in grant.ports)}"
    if limits := format_limits(grant.limits):
        text += f", with {limits}"
    return text


def normalize(grant: Grant) -> None:
    """Give a valid grant the form in which it is stored."""
    if role_of(grant) == Grant.DEPLOYER and format_limits(grant.limits):
        set_limits(grant, Grant.Limits.FromString(grant.limits.SerializeToString()))
        grant.limits.domains[:] = [domain_names.parse_name(name) for name in grant.limits.domains]
    else:
        grant.role = role_of(grant)
        grant.ClearField("limits")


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
            f"invalid stack name {grant.stack[:80]!r}: use letters, digits, - and _, and end a"
            " prefix with *"
        )
    if grant.role == Grant.ADMIN and grant.stack:
        raise InvalidArgumentError(
            "an admin can become root on every node, so the role cannot be limited to a stack:"
            " grant deployer instead, or omit --stack"
        )
    if grant.limits.format not in (0, LIMITS_FORMAT) or len(UnknownFieldSet(grant.limits)):
        raise InvalidArgumentError("the grant has limits of a newer release: upgrade the managers")
    if role_of(grant) == Grant.DEPLOYER:
        _validate_deployer(grant)
        _validate_limits(grant.limits)
    elif limits := format_limits(grant.limits):
        raise InvalidArgumentError(f"{limits.split()[0]} applies only to the deployer role")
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
    for flag, ranges in (("--port", grant.ports), ("--host-port", grant.limits.host_ports)):
        for item in ranges:
            if not 1 <= item.first <= item.last <= _MAX_PORT:
                raise InvalidArgumentError(
                    f"invalid {flag} {item.first}-{item.last}: use an ascending range from 1 to"
                    " 65535"
                )


def _validate_limits(limits: Grant.Limits) -> None:
    for path in (*limits.read_only_paths, *limits.writable_paths):
        _validate_path(path)
        # Docker Engine would follow a link that the deployer has put in its place.
        if outer := set(limits.writable_paths) & set(map(str, PurePosixPath(path).parents)):
            raise InvalidArgumentError(
                f"invalid path {path!r}: it is inside the writable path {min(outer)}, where a"
                " deployer could replace it: grant only one of them"
            )
    for name in (*limits.networks, *limits.secrets, *limits.configs):
        if not _OBJECT.fullmatch(name):
            raise InvalidArgumentError(
                f"invalid name {name[:80]!r}: use the full name of a network, secret or config"
            )
    for name in limits.domains:
        _validate_domain(name)
    if limits.max_memory_bytes and limits.max_memory_bytes < _MIN_MEMORY_BYTES:
        raise InvalidArgumentError("invalid --max-memory: use at least 6m")
    if limits.max_nano_cpus and limits.max_nano_cpus < _MIN_NANO_CPUS:
        raise InvalidArgumentError("invalid --max-cpu: use at least 0.01")


def _validate_domain(name: str) -> None:
    try:
        domain_names.parse_name(name)
    except ValueError as error:
        raise InvalidArgumentError(f"invalid --domain: {error}") from error


def _validate_path(path: str) -> None:
    first, *names = path.split("/")
    is_plain = path.isprintable() and path == path.strip() and not {",", "{", "*"} & set(path)
    if first or not names or {"", ".", ".."} & set(names) or not is_plain:
        raise InvalidArgumentError(
            f'invalid path {path[:200]!r}: use an absolute path other than /, without "..",'
            " commas, wildcards or templates"
        )
