"""The etcd command line."""

import os
import sys
from typing import Final

from swarmd.config import NodeConfig
from swarmd.state.quorum_file import FORCED, MOVING, QuorumFile
from swarmd.store.quota import backend_quota_bytes
from workers.etcd import launcher

_MAX_TXN_OPS: Final = 1_024  # a store transaction has up to 200 changes, plus derived writes
_MAX_REQUEST_BYTES: Final = 8 << 20
_MAX_ELECTION_MS: Final = 50_000  # etcd refuses to start with a longer timeout
_SNAPSHOT_COUNT: Final = 10_000  # frequent snapshots save memory and startup time
# A manager that falls further behind must reload the store. Deploying 10,000 tasks takes 200
# revisions and 12 MiB. Fewer are retained near the quota
# (workers.manager.membership.quorum.maintenance).
_RETAINED_REVISIONS: Final = 20_000


def command_line(etcd: str, config: NodeConfig, quorum: QuorumFile) -> list[str]:
    """Build the command that runs etcd and kills it when this process exits.

    The command must be run in the member's directory.
    """
    url = f"unix://{quorum.node_id}:0"
    cluster = ",".join(f"{node_id}=unix://{node_id}:0" for node_id in quorum.members)
    heartbeat, election = raft_timeouts(config)
    options = {
        "name": quorum.node_id,
        "data-dir": "data",
        "listen-client-urls": "unix://client:0",
        "advertise-client-urls": "unix://client:0",
        "listen-peer-urls": url,
        "initial-advertise-peer-urls": url,
        "initial-cluster": cluster,
        "initial-cluster-state": "new" if quorum.start in {MOVING, FORCED} else "existing",
        "heartbeat-interval": str(heartbeat),
        "election-timeout": str(election),
        "max-txn-ops": str(_MAX_TXN_OPS),
        "max-request-bytes": str(_MAX_REQUEST_BYTES),
        "quota-backend-bytes": str(backend_quota_bytes(config.quota_backend_bytes)),
        # etcd's check delays every membership change until the cluster has been stable for five
        # seconds. The leader checks changes of voters itself
        # (workers.manager.membership.quorum.members).
        "strict-reconfig-check": "false",
        "auto-compaction-mode": "revision",
        "auto-compaction-retention": str(_RETAINED_REVISIONS),
        "snapshot-count": str(_SNAPSHOT_COUNT),
        "logger": "zap",
        "log-outputs": "stderr",
        "log-level": "warn",
    }
    flags = [f"--{name}={value}" for name, value in options.items()]
    flags.append("--pre-vote")  # a member back from a partition does not depose a healthy leader
    if quorum.start == FORCED:
        flags.append("--force-new-cluster")
    return [sys.executable, "-IS", launcher.__file__, str(os.getpid()), etcd, *flags]


def raft_timeouts(config: NodeConfig) -> tuple[int, int]:
    """Return the heartbeat interval and election timeout in milliseconds, within etcd's limits."""
    election = min(config.election_tick * 1000, _MAX_ELECTION_MS)
    heartbeat = max(10, round(min(config.heartbeat_tick * 1000, _MAX_ELECTION_MS / 5)))
    return heartbeat, max(5 * heartbeat, round(election))
