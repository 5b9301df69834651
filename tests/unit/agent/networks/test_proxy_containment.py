"""The choice of the sites to load if nginx refuses some of them."""

from random import Random

import pytest

from swarmd.api.protos.proxy_pb2 import Site, SiteTable
from workers.agent.networks.proxy.containment import revert_includes, select


async def check(table: SiteTable) -> str:
    texts = [site.include + site.certificate.decode() for site in table.sites.values()]
    return "refused" if "invalid" in table.include + "".join(texts) else ""


def random_table(rng: Random) -> SiteTable:
    table = SiteTable(include=rng.choice(["", "zone", "invalid"]))
    for name in rng.sample("abcdefgh", 6):
        site = table.sites[name]
        site.port = rng.randint(1, 9)
        site.include = rng.choice(["", "deny", "invalid"])
        site.certificate = rng.choice([b"", b"old", b"new", b"invalid"])
    return table


@pytest.mark.parametrize("seed", range(50))
async def test_only_refused_sites_differ_and_none_loses_its_include(seed: int):
    rng, loaded = Random(seed), SiteTable()
    for _ in range(6):
        desired = random_table(rng)

        result, errors = await select(desired, loaded, check)

        assert await check(result) == ""
        assert ("" in errors) == (desired.include == "invalid")
        for name, site in desired.sites.items():
            assert (name in errors) == bool(await check(SiteTable(sites={name: site})))
            chosen, old = result.sites[name], loaded.sites.get(name, Site())
            if name not in errors:
                assert chosen == site
            elif site.include != "invalid":
                assert (chosen.port, chosen.include) in {
                    (site.port, site.include),
                    (site.port, old.include),
                }
            elif old.port:
                assert (chosen.port, chosen.include) == (site.port, old.include)
            else:
                assert chosen.port == 0
        loaded = result


def test_failed_reload_reverts_only_the_changed_includes():
    loaded = SiteTable(sites={"old": Site(port=1, include="deny")})
    sites = {"old": Site(port=2, include="listen"), "new": Site(port=3, include="listen")}
    table = SiteTable(sites={**sites, "plain": Site(port=4)})

    assert sorted(revert_includes(table, loaded)) == ["new", "old"]

    assert dict(table.sites) == {
        "old": Site(port=2, include="deny"),
        "new": Site(),
        "plain": Site(port=4),
    }
