"""Keep a site that nginx refuses from affecting the others.

A refused site keeps its previous include file or certificate. If it has no valid include file, it
returns an error to all requests, because that file may restrict access.
"""

import copy
from collections.abc import Awaitable, Callable, Iterator, Mapping, Sequence

from swarmd.api.protos.proxy_pb2 import Site, SiteTable
from swarmd.errors import SwarmError
from swarmd.rules.networking.proxy_settings import HTTP_BLOCK

Test = Callable[[SiteTable], Awaitable[str]]
"""Returns why nginx refuses a table, or ""."""


async def select(
    desired: SiteTable, loaded: SiteTable, test: Test
) -> tuple[SiteTable, dict[str, str]]:
    """Return the valid table that is closest to `desired`, and the errors by name.

    Raise SwarmError if nginx refuses even a table without sites.
    """
    if not await test(desired):
        return copy.copy(desired), {}
    base, errors = copy.copy(desired), {}
    base.ClearField("sites")
    # The loaded sites may need a zone or variable that the old file defines.
    kept = {name: site for name, site in loaded.sites.items() if name in desired.sites}
    if base.include != loaded.include and (error := await test(_with(base, kept))):
        base.include, errors[HTTP_BLOCK] = loaded.include, error
    if error := await test(base):
        raise SwarmError(error)

    async def add(names: Sequence[str]) -> None:
        """Add as many of these sites as possible, in a few tests for each invalid one."""
        candidate = _with(base, {name: desired.sites[name] for name in names})
        if not (error := await test(candidate)):
            base.CopyFrom(candidate)
        elif len(names) > 1:
            await add(names[: len(names) // 2])
            await add(names[len(names) // 2 :])
        else:
            (name,), errors[names[0]] = names, error
            for site in _fallbacks(desired.sites[name], loaded.sites.get(name, Site())):
                if not await test(candidate := _with(base, {name: site})):
                    base.CopyFrom(candidate)
                    break

    # In a conflict between two sites, the one that has changed loses.
    unchanged = {name for name, site in kept.items() if site == desired.sites[name]}
    for names in filter(None, (unchanged, desired.sites.keys() - unchanged)):
        await add(sorted(names))
    return base, errors


def revert_includes(table: SiteTable, loaded: SiteTable) -> list[str]:
    """Undo the changes of include files in a table, and return the names that they belong to."""
    changed = [HTTP_BLOCK] if table.include != loaded.include else []
    table.include = loaded.include
    for name, site in table.sites.items():
        old = loaded.sites.get(name, Site())
        if site.include != old.include:
            changed.append(name)
            site.include = old.include
            if not _is_served(old):
                site.port = 0
                site.paths.clear()
    return changed


def _is_served(site: Site) -> bool:
    return bool(site.port or site.paths)


def _fallbacks(new: Site, old: Site) -> Iterator[Site]:
    previous = old if _is_served(old) else Site(include=new.include, certificate=old.certificate)
    for include, certificate in (
        (previous.include, new.certificate),
        (new.include, previous.certificate),
        (previous.include, previous.certificate),
    ):
        site = copy.copy(new)
        site.include, site.certificate = include, certificate
        if site != new:
            yield site
    yield Site(certificate=new.certificate)
    yield Site()


def _with(base: SiteTable, sites: Mapping[str, Site]) -> SiteTable:
    table = SiteTable(sites=sites)
    table.MergeFrom(base)
    return table
