"""Describe the state of the proxy's nodes and domains."""

import re
from collections import defaultdict
from collections.abc import Iterable, Mapping
from typing import Final

from swarmd import api
from swarmd.api import networks, nodes, times
from swarmd.api.protos.proxy_pb2 import (
    Domain,
    DomainStatus,
    GetProxyResponse,
    ListDomainsResponse,
    SiteReport,
)
from swarmd.rules.networking import proxy_settings
from swarmd.store import ReadTx
from workers.manager.common.placement import constraints
from workers.manager.features.proxy import records, schedule

_MAX_LISTED_NODES: Final = 3
_END_OF_ROOT: Final = "-----END CERTIFICATE-----\n"


def selected_nodes(tx: ReadTx) -> list[api.Node]:
    """Return the nodes that must run the proxy, whatever their availability."""
    settings = records.settings(tx)
    parsed = constraints.parse(settings.constraints)
    return [
        node
        for node in (tx.nodes.find() if settings.enabled else ())
        if nodes.is_accepted(node) and constraints.matches(parsed, node)
    ]


def of_nodes(tx: ReadTx, reports: Mapping[str, SiteReport]) -> list[GetProxyResponse.Node]:
    """Return the state of each selected swarmd node that is not down."""
    found = []
    for node in selected_nodes(tx):
        if nodes.is_down(node) or nodes.is_foreign(node):
            continue
        report = reports.get(node.id, SiteReport())
        if networks.NODES not in networks.drivers(node) and not report.error:
            error = "the proxy needs the routing mesh: `swarmd status` shows why it is missing"
            report = SiteReport(version=report.version, error=error)
        found.append(
            GetProxyResponse.Node(
                hostname=node.description.hostname or node.id,
                version=report.version,
                error=report.error,
                site_errors={name: error for name, error in report.sites.items() if error},
            )
        )
    return sorted(found, key=lambda node: node.hostname)


def of_domains(tx: ReadTx, reports: Mapping[str, SiteReport], now: float) -> ListDomainsResponse:
    """Return the state of each service's names."""
    settings, states = records.settings(tx), of_nodes(tx, reports)
    root, end, _ = records.read_secret(tx, records.LOCAL_CA).decode().partition(_END_OF_ROOT)
    response = ListDomainsResponse(local_ca=root + end)

    def site_errors(name: str) -> list[str]:
        return _by_error((node.hostname, node.site_errors.get(name, "")) for node in states)

    if not settings.enabled:
        response.problems.append("the proxy is not enabled: run `swarmctl proxy enable`")
    elif not states:
        fix = "run `swarmctl proxy enable` with another --constraint"
        response.problems.append(f"no running node is selected for the proxy: {fix}")
    response.problems.extend(_by_error((node.hostname, node.error) for node in states))
    response.problems.extend(site_errors(proxy_settings.HTTP_BLOCK))
    served, certified = records.routes(tx), records.claims(tx)
    for claim in sorted(records.all_claims(tx), key=lambda claim: (claim.name, claim.path)):
        domain, issuer = tx.domains.get(claim.name) or Domain(), certified[claim.name].issuer
        owner = served[claim.name, claim.path].service
        status = DomainStatus(
            name=claim.name,
            path=claim.path,
            service_id=claim.service.id,
            service_name=claim.service.spec.annotations.name,
            redirect=claim.redirect,
            issuer=issuer,
            expires_at=domain.not_after,
            failures=domain.failures or int(domain.expedited),
            errors=[*filter(None, [domain.error]), *site_errors(claim.name)],
        )
        if owner.id != claim.service.id:
            name = owner.spec.annotations.name
            status.errors[:] = [f"{name} serves this name: remove the name or that service"]
        elif domain.id and settings.enabled and not issuer.startswith(records.SECRET):
            changed_at = times.seconds(settings.meta.updated_at)
            status.next_attempt_at = schedule.due_at(domain, issuer, now, changed_at)
        response.domains.append(status)
    return response


def with_down_nodes(tx: ReadTx, error: str) -> str:
    """Begin the CA's connection error with the nodes that may have caused it.

    The public address of a node can be unknown, so any is suspect unless the error has its address.
    """
    down = [node for node in selected_nodes(tx) if nodes.is_down(node)]
    named = [
        node
        for node in down
        if node.status.addr and re.search(rf"\b{re.escape(node.status.addr)}\b", error)
    ]
    advice = "this node is down, so start it or remove any DNS record with its address"
    hostnames = sorted(node.description.hostname or node.id for node in named or down)
    return "; ".join([*_by_error((hostname, advice) for hostname in hostnames), error])


def _by_error(errors: Iterable[tuple[str, str]]) -> list[str]:
    """Return one line for each distinct error, with the hosts that report it."""
    hosts = defaultdict(list)
    for hostname, error in errors:
        if error:
            hosts[error].append(hostname)
    for names in hosts.values():
        if len(names) > _MAX_LISTED_NODES:
            names[_MAX_LISTED_NODES:] = [f"{len(names) - _MAX_LISTED_NODES} more"]
    return [f"{', '.join(names)}: {error}" for error, names in hosts.items()]
