"""Find the cluster-creation options that differ from the existing cluster."""

import contextlib
from pathlib import Path

from swarmd import api
from swarmd.common.logs import fields, get_logger
from swarmd.config import NodeConfig
from swarmd.ipc.messages import Status
from swarmd.security.certificates import BadCertificateError, parse_chain
from swarmd.store import Store, get_cluster

log = get_logger(__name__)


def option_status(config: NodeConfig, store: Store) -> Status:
    """Log the options that have no effect, and return them for `swarmd status`."""
    cluster = get_cluster(store.view())
    warnings = option_warnings(config, cluster) if cluster else []
    for warning in warnings:
        log.warning("option not applied", extra=fields(reason=warning))
    return Status({"option_warnings": "\n".join(warnings)})


def option_warnings(config: NodeConfig, cluster: api.Cluster) -> list[str]:
    """Return a warning for each option that the cluster does not match."""
    update, fixed = "use `swarmctl cluster update`", "it cannot be changed later"
    urls = {f"url={ca.url}" for ca in cluster.spec.ca_config.external_cas}
    has_cas = all(urls.intersection(text.split(",")) for text in config.external_ca)
    autolocked = cluster.spec.encryption_config.auto_lock_managers
    pools = tuple(cluster.defaultAddressPool) or ("10.0.0.0/8",)
    mask_length = config.default_addr_pool_mask_length
    checks = (
        ("--autolock", autolocked or not config.autolock, update),
        ("--external-ca", has_cas, update),
        ("--root-ca-cert", _has_root(config, cluster), "rotate the root CA with `swarmctl`"),
        ("--default-addr-pool", config.default_addr_pool in ((), pools), fixed),
        ("--default-addr-pool-mask-length", mask_length in (0, cluster.subnetSize or 24), fixed),
        ("--data-path-port", config.data_path_port in (0, cluster.VXLANUDPPort or 4789), fixed),
    )
    warnings = [
        f"{flag} has no effect: it only applies when a cluster is created; {fix}"
        for flag, matches, fix in checks
        if not matches
    ]
    if config.unlock_key and not autolocked:
        warnings.append("--unlock-key has no effect: autolock is disabled")
    return warnings


def _has_root(config: NodeConfig, cluster: api.Cluster) -> bool:
    if not config.root_ca_cert:
        return True
    with contextlib.suppress(OSError, BadCertificateError):
        requested = parse_chain(Path(config.root_ca_cert).read_bytes())
        return requested[0] in parse_chain(cluster.root_ca.ca_cert)
    return False
