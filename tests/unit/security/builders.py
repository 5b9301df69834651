"""Build node certificates for tests."""

from dataclasses import replace

from swarmd.security.certificates import NodeCertificates, new_request
from swarmd.security.identity import MANAGER, Identity
from swarmd.security.root_ca import DEFAULT_EXPIRY_SECONDS, RootCA

CLUSTER = "c1usterc1usterc1usterc1us"


def make_certificates(
    root: RootCA,
    now: float,
    *,
    node_id: str = "n0den0den0den0den0den0den",
    role: str = MANAGER,
    cluster_id: str = CLUSTER,
    trusts: RootCA | None = None,
    lifetime: float = DEFAULT_EXPIRY_SECONDS,
) -> NodeCertificates:
    """Issue node certificates at `now`. `trusts` overrides the root that the node trusts."""
    request, key = new_request()
    identity = Identity(node_id, role, cluster_id)
    chain = root.signer().sign(request, identity, lifetime, now)
    node = NodeCertificates.from_pem(root.certificate_pem, chain, key)
    return replace(node, root_pem=(trusts or root).certificate_pem)


def make_self_signed(trusts: RootCA, now: float) -> NodeCertificates:
    """Create a manager certificate that is signed with its own key."""
    request, key = new_request()
    identity = Identity("self-signed", MANAGER, CLUSTER)
    manager_pem = RootCA.create(now).signer().sign(request, identity, DEFAULT_EXPIRY_SECONDS, now)
    issuer = RootCA(manager_pem, key)
    signed = issuer.signer().sign(request, identity, DEFAULT_EXPIRY_SECONDS, now)
    return replace(make_certificates(trusts, now), certificate_pem=signed, key_pem=key)
