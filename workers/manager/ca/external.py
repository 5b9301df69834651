"""The cluster's external CAs, as seen from this manager: which to ask, and which answer."""

import asyncio
from collections.abc import Callable, Sequence

from swarmd import api
from swarmd.logs import fields, get_logger
from swarmd.security.certificates import NodeCertificates
from swarmd.security.external_ca import ExternalCA
from swarmd.security.root_ca import RootCA, normalize_pem

log = get_logger(__name__)

LoadCertificates = Callable[[], NodeCertificates]
Endpoint = tuple[str, bytes]


def external_ca(cluster: api.Cluster, load_certificates: LoadCertificates) -> ExternalCA | None:
    """The external CA that signs this cluster's certificates; None if the cluster signs itself.

    During a root rotation, that is the one that signs for the next root. Blocks.
    """
    root = cluster.root_ca
    following = root.root_rotation
    signs_for = following.ca_cert or root.ca_cert
    urls = [
        one.url
        for one in cluster.spec.ca_config.external_cas
        if (normalize_pem(one.ca_cert) if one.ca_cert.strip() else root.ca_cert) == signs_for
    ]
    if not urls:
        return None
    roots = root.ca_cert + following.ca_cert
    return ExternalCA(urls, roots, load_certificates(), following.cross_signed_ca_cert)


async def probe_endpoints(
    endpoints: Sequence[Endpoint], load_certificates: LoadCertificates
) -> list[Endpoint]:
    """The endpoints that accept our certificate, and show one of the root they sign for."""

    def tries(endpoint: Endpoint) -> bool:
        url, root = endpoint
        return ExternalCA([url], root, load_certificates()).is_reachable(url)

    async with asyncio.TaskGroup() as group:
        tasks = [group.create_task(asyncio.to_thread(tries, one)) for one in endpoints]
    for (url, _), task in zip(endpoints, tasks, strict=True):
        if not task.result():
            log.warning("an external CA does not answer", extra=fields(url=url))
    return [one for one, task in zip(endpoints, tasks, strict=True) if task.result()]


async def cross_sign(
    urls: Sequence[str], root: api.RootCA, load_certificates: LoadCertificates
) -> bytes:
    """The intermediate (PEM) from the present root to the following, by who signs for the present.

    Raises ExternalCAError where nobody answers, BadCertificateError for what is no intermediate.
    """
    following = RootCA(root.root_rotation.ca_cert, root.root_rotation.ca_key)
    return await asyncio.to_thread(
        lambda: ExternalCA(urls, root.ca_cert, load_certificates()).cross_sign(following)
    )
