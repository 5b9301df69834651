"""The proxy's objects in the store: its settings, the domains and their secrets."""

from dataclasses import dataclass
from random import Random
from typing import Any, Final

from swarmd import api
from swarmd.api import times
from swarmd.api.protos.proxy_pb2 import Domain, ProxySettings, SiteTable, Upstream
from swarmd.common import ids
from swarmd.rules.networking import domain_names, domains, proxy_settings
from swarmd.rules.releases import payload_versions
from swarmd.rules.settings import options
from swarmd.store import ReadTx, WriteTx, by

# The names of secrets, next to those of the certificates. No domain has an underscore.
ACCOUNT_KEY: Final = "acme_account"
LOCAL_CA: Final = "local_ca"
LOCAL: Final = "local"
SECRET: Final = "secret:"  # noqa: S105 - the prefix of an issuer


@dataclass(frozen=True, slots=True)
class Claim:
    """A service's use of a name."""

    name: str
    service: api.Service
    redirect: str
    issuer: str
    """A directory URL, LOCAL, or SECRET and the name of a secret."""
    path: str = ""


def settings(tx: ReadTx) -> ProxySettings:
    return tx.proxies.get(proxy_settings.ID) or ProxySettings()


def all_claims(tx: ReadTx) -> list[Claim]:
    """Return the claims of all services, oldest service first."""
    directory, found = proxy_settings.directory(settings(tx)), []
    for service in sorted(tx.services.find(by.has_domains()), key=_creation_order):
        values = options.of_service(service.spec)
        for entry, redirect in values.domains.items():
            name, path = domain_names.split(entry)
            issuer = LOCAL if domains.uses_local_ca(values, name) else directory
            if values.domain_certificate:
                issuer = SECRET + values.domain_certificate
            found.append(Claim(name, service, redirect, issuer, path))
    return found


def _creation_order(service: api.Service) -> tuple[float, str]:
    return times.seconds(service.meta.created_at), service.id


def routes(tx: ReadTx) -> dict[tuple[str, str], Claim]:
    """Return the claim that is served for each name and path. The oldest service wins."""
    return {(claim.name, claim.path): claim for claim in reversed(all_claims(tx))}


def claims(tx: ReadTx) -> dict[str, Claim]:
    """Return the claim that chooses each name's certificate: the one with the first path."""
    return {name: claim for (name, _), claim in sorted(routes(tx).items(), reverse=True)}


def site_table(tx: ReadTx) -> SiteTable:
    """Return what each selected node serves."""
    current = settings(tx)
    table = SiteTable(
        format=proxy_settings.FORMAT,
        version=current.meta.version.index,
        thumbprint=current.thumbprint,
        trusted_proxies=current.trusted_proxies,
        proxy_protocol=current.proxy_protocol,
        include=current.includes.get(proxy_settings.HTTP_BLOCK, ""),
    )
    for (name, path), claim in routes(tx).items():
        if port := domains.published_port(claim.service):
            site = table.sites[name]
            site.certificate, site.include = read_secret(tx, name), current.includes.get(name, "")
            if path:
                site.paths[path] = port
            else:
                site.port, site.redirect = port, claim.redirect
            table.upstreams[port].CopyFrom(_upstream(tx, claim.service.spec))
    return table


def _upstream(tx: ReadTx, spec: api.ServiceSpec) -> Upstream:
    return Upstream(
        replicas=spec.replicated.replicas if spec.HasField("replicated") else len(tx.nodes.find()),
        affinity=options.of_service(spec).domain_affinity,
    )


def write_domain(tx: WriteTx, name: str, **values: Any) -> None:
    """Set these fields of a name's record, and create it if necessary."""
    is_new = tx.domains.get(name) is None
    domain = Domain(id=name, format=proxy_settings.FORMAT) if is_new else tx.domains.copy(name)
    for field, value in values.items():
        setattr(domain, field, value)
    (tx.domains.create if is_new else tx.domains.update)(domain)


def latest_version(tx: ReadTx, name: str) -> api.Secret | None:
    """Return the latest version of a user's secret."""
    return payload_versions.latest(name, tx.secrets.find(by.name_prefix(name)))


def read_secret(tx: ReadTx, name: str) -> bytes:
    """Return one of the proxy's own secrets, or nothing."""
    secret = _find_secret(tx, name)
    return b"" if secret is None else secret.spec.data


def site_version(tx: ReadTx, name: str) -> int:
    """Return the first version of the table with these settings and the name's certificate."""
    secret = _find_secret(tx, name) or api.Secret()
    return max(settings(tx).meta.version.index, secret.meta.version.index)


def write_secret(tx: WriteTx, name: str, data: bytes, rng: Random) -> None:
    """Replace one of the proxy's own secrets, or delete it if the data is empty."""
    if (old := _find_secret(tx, name)) is None:
        if data:
            spec = api.SecretSpec(annotations=api.Annotations(name=_secret_name(name)), data=data)
            tx.secrets.create(api.Secret(id=ids.new_id(rng), spec=spec, internal=True))
    elif data:
        secret = tx.secrets.copy(old.id)
        secret.spec.data = data
        tx.secrets.update(secret)
    else:
        tx.secrets.delete(old.id)


def _find_secret(tx: ReadTx, name: str) -> api.Secret | None:
    return next(iter(tx.secrets.find(by.name(_secret_name(name)))), None)


def _secret_name(name: str) -> str:
    return f"proxy/{name}"  # The API accepts no name with a slash.
