"""Selection and probing of the cluster's external CAs."""

import asyncio
from collections.abc import Callable, Sequence

from swarmd import api
from swarmd.common.logs import fields, get_logger
from swarmd.security.certificates import NodeCertificates
from swarmd.security.external_ca import ExternalCA
from swarmd.security.root_ca import RootCA, normalize_pem

log = get_logger(__name__)

LoadCertificates = Callable[[], NodeCertificates]
Endpoint = tuple[str, bytes]


def external_ca(cluster: api.Cluster, load_certificates: LoadCertificates) -> ExternalCA | None:
    """Return the external CA that signs node certificates, or None if there is none.

    During a root rotation, this is the CA for the new root. This call blocks.
    """
    root = cluster.root_ca
    rotation = root.root_rotation
    signing_root = rotation.ca_cert or root.ca_cert
    urls = [
        ca.url
        for ca in cluster.spec.ca_config.external_cas
        if (normalize_pem(ca.ca_cert) if ca.ca_cert.strip() else root.ca_cert) == signing_root
    ]
    if not urls:
        return None
    roots = root.ca_cert + rotation.ca_cert
    return ExternalCA(urls, roots, load_certificates(), rotation.cross_signed_ca_cert)


async def probe_endpoints(
    endpoints: Sequence[Endpoint], load_certificates: LoadCertificates
) -> list[Endpoint]:
    """Return the endpoints that complete a mutual TLS handshake under their signing root."""

    def probe(endpoint: Endpoint) -> bool:
        url, root = endpoint
        return ExternalCA([url], root, load_certificates()).is_reachable(url)

    async with asyncio.TaskGroup() as group:
        tasks = [group.create_task(asyncio.to_thread(probe, endpoint)) for endpoint in endpoints]
    for (url, _), task in zip(endpoints, tasks, strict=True):
        if not task.result():
            log.warning("external CA is unreachable", extra=fields(url=url))
    return [endpoint for endpoint, task in zip(endpoints, tasks, strict=True) if task.result()]


async def cross_sign(
    urls: Sequence[str], root: api.RootCA, load_certificates: LoadCertificates
) -> bytes:
    """Cross-sign the new root at the current root's external CA, and return the PEM.

    Raises ExternalCAError if no CA responds, or BadCertificateError if the response is not a valid
    intermediate certificate.
    """
    next_root = RootCA(root.root_rotation.ca_cert, root.root_rotation.ca_key)
    return await asyncio.to_thread(
        lambda: ExternalCA(urls, root.ca_cert, load_certificates()).cross_sign(next_root)
    )
