"""Describe how a `.env` file or an override file would change a stack, without any values."""

import os
from collections.abc import Iterator, Mapping
from dataclasses import replace
from typing import Any, Final

from swarmd.ctl.compose.project import LoadContext, load_documents
from swarmd.ctl.stacks.sources import Sources
from swarmd.errors import SwarmError

_MAX_NAMES: Final = 50  # each one costs another pass over the files


class _RecordedLookups(Mapping[str, str]):
    def __init__(self, variables: Mapping[str, str]) -> None:
        self.names: set[str] = set()
        self._variables = variables

    def __getitem__(self, name: str) -> str:
        self.names.add(name)
        return self._variables[name]

    def __iter__(self) -> Iterator[str]:
        return iter(self._variables)

    def __len__(self) -> int:
        return len(self._variables)


def _load(sources: Sources, context: LoadContext) -> dict[str, Any]:
    """Return the services, secrets and so on by name, or else the error."""
    try:
        project = load_documents(sources.documents(), context)
    except SwarmError as error:
        return {"": str(error)}
    result: dict[str, Any] = {"the name": project.value.get("name")}
    for kind in ("services", "secrets", "configs", "networks", "volumes"):
        for name, value in project.section(kind).items():
            variable = value.get("environment") if kind != "services" else None
            result[f"{kind[:-1]} {name}"] = value, variable and context.environment.get(variable)
    return result


def of_variables(without: Sources, candidate: Sources) -> str:
    """Describe the effect of a `.env` file, or return "" if it has none."""
    lookups = _RecordedLookups(os.environ)
    plain = _load(without, replace(without.context(), environment=lookups))
    needs_variables = lookups.names - {"COMPOSE_PROFILES", *os.environ}
    try:
        context = candidate.context()
    except SwarmError as error:
        return f"may set variables that the Compose file uses ({error})" if needs_variables else ""
    lookups = _RecordedLookups(context.environment)
    if (full := _load(candidate, replace(context, environment=lookups))) == plain:
        return ""
    used = sorted(lookups.names & context.environment.keys() - os.environ.keys())

    def matters(name: str) -> bool:
        others = {key: text for key, text in context.environment.items() if key != name}
        return _load(candidate, replace(context, environment=others)) != full

    names = used if len(used) > _MAX_NAMES else list(filter(matters, used)) or used
    return f"would change {', '.join(names)}" if names else ""


def of_override(without: Sources, candidate: Sources, env_paths: tuple[str, ...]) -> str:
    """Describe the effect of an override file, or return "" if it has none."""
    try:
        context = replace(without, env_paths=env_paths).context()
    except SwarmError:
        context = without.context()
    plain, full = _load(without, context), _load(candidate, context)
    if "" in full:
        return "" if "" in plain else f"may change the stack ({full['']})"
    names = [name for name in {**plain, **full} if name and plain.get(name) != full.get(name)]
    return f"would change {', '.join(names)}" if names else ""
