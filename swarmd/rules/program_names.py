"""Resolve the names that the daily commands accept: stacks, services and replicas."""

import difflib
from collections.abc import Iterable, Iterator
from typing import Final, NamedTuple

from swarmd import api
from swarmd.errors import InvalidArgumentError, UnknownNameError
from swarmd.rules import labels, supervisor_programs
from swarmd.rules.lifecycle import stopping

_MAX_NAME_CHARS: Final = 320  # a service's name and a hostname
_MAX_CANDIDATES: Final = 10
_ALL: Final = "all"


class Match(NamedTuple):
    """The full name, and its services. `replica` is a number or the name of a node."""

    name: str
    services: list[api.Service]
    is_stack: bool = False
    replica: str = ""
    is_all: bool = False


class Names:
    """The names of some services, and of their stacks."""

    def __init__(self, members: Iterable[api.Service]) -> None:
        self._full: dict[str, api.Service] = {}
        self._short: dict[str, list[api.Service]] = {}
        self._stacks: dict[str, list[api.Service]] = {}
        self._programs: list[tuple[supervisor_programs.Identity, api.Service]] = []
        for service in sorted(members, key=name_of):
            if identity := supervisor_programs.identify(service.spec.annotations):
                self._programs.append((identity, service))
            name = name_of(service).lower()
            self._full[name] = service
            if stack := service.spec.annotations.labels.get(labels.STACK):
                self._stacks.setdefault(stack, []).append(service)
                self._short.setdefault(name.removeprefix(f"{stack.lower()}_"), []).append(service)

    def has_service(self, name: str) -> bool:
        return name.lower() in self._full

    def resolve_any(self, name: str) -> Match:
        """Like `resolve`, but `all` matches every service unless something has that name."""
        if name == _ALL and name not in {*self._full, *self._stacks, *self._short}:
            return Match(name, list(self._full.values()), is_all=True)
        return self.resolve(name)

    def resolve(self, name: str, *, exact: bool = False) -> Match:
        """Return the match, or raise UnknownNameError or InvalidArgumentError.

        Unless `exact` is set, `web` also matches the only service that is named STACK_web.
        `stack/web` and `service/web` match only that kind. The names of a supervisord.conf, such as
        `workers:*`, match if nothing else does.
        """
        if not name.strip() or len(name) > _MAX_NAME_CHARS:
            problem = "too long" if name.strip() else "empty"
            raise InvalidArgumentError(f"a name is {problem}: `swarmd status` lists the programs")
        kind, _, rest = name.partition("/")
        if kind == "stack" and rest in self._stacks:
            return Match(rest, self._stacks[rest], is_stack=True)
        if kind == "service" and rest:
            return self._resolve_service(rest, exact=exact)
        if name not in self._stacks:
            try:
                return self._resolve_service(name, exact=exact)
            except UnknownNameError:
                if not (match := self._resolve_supervisor_name(name, exact=exact)):
                    raise
                return match
        if self.has_service(name):
            raise InvalidArgumentError(
                f"{name} is both a stack and a service: name stack/{name} or service/{name}"
            )
        return Match(name, self._stacks[name], is_stack=True)

    def _resolve_service(self, name: str, *, exact: bool) -> Match:
        base, dot, replica = name.partition(".")  # the name of a service has no dots
        service = self._full.get(base.lower()) or self._find_short(base, name, exact=exact)
        if dot and not replica:
            raise UnknownNameError(f"{name} lacks the number of a replica, as in {name}1")
        return Match(name_of(service) + dot + replica, [service], replica=replica)

    def _resolve_supervisor_name(self, name: str, *, exact: bool) -> Match | None:
        """Match `GROUP:*`, `GROUP:PROCESS`, or a group's, a program's or a process's own name."""
        group, colon, process = name.partition(":")
        members = [item for item in self._programs if item[0].group == group]
        if members and process in ("", "*"):
            found = [Match(name_of(service), [service]) for _, service in members]
            if len({item.spec.annotations.labels.get(labels.STACK) for _, item in members}) == 1:
                whole = Match(f"{group}:*", [service for _, service in members])
                found = [whole] if found[1:] else found
        else:
            found = list(_match_processes(members if colon else self._programs, process or name))
        choices = " or ".join(item.name for item in found[:_MAX_CANDIDATES])
        if found and exact:
            names = " ".join(name_of(item) for item in found[0].services[:_MAX_CANDIDATES])
            raise InvalidArgumentError(f"this command needs the full name of {name}: {names}")
        if found[1:]:
            raise InvalidArgumentError(f"{name} is ambiguous: use {choices}")
        return found[0] if found else None

    def _find_short(self, base: str, name: str, *, exact: bool) -> api.Service:
        found = self._short.get(base.lower(), [])
        choices = " or ".join(name_of(item) + name[len(base) :] for item in found[:_MAX_CANDIDATES])
        if found and exact:
            raise InvalidArgumentError(f"this command needs the full name of {name}: {choices}")
        if found[1:]:
            raise InvalidArgumentError(f"{name} is ambiguous: use {choices}")
        if found:
            return found[0]
        similar = difflib.get_close_matches(base, [*self._full, *self._stacks, *self._short], n=1)
        hint = f"did you mean {similar[0]}?" if similar else "`swarmd status` lists the programs"
        raise UnknownNameError(f"no program is named {name}: {hint}")


def _match_processes(
    programs: Iterable[tuple[supervisor_programs.Identity, api.Service]], name: str
) -> Iterator[Match]:
    for identity, service in programs:
        count = stopping.started(service.spec).replicated.replicas
        slots = [slot for slot in range(1, count + 1) if identity.process_name(slot) == name]
        if slots and count > 1:
            yield Match(f"{name_of(service)}.{slots[0]}", [service], replica=str(slots[0]))
        elif slots or identity.program == name:
            yield Match(name_of(service), [service])


def name_of(service: api.Service) -> str:
    return service.spec.annotations.name
