"""Create backup files for tests."""

from pathlib import Path

from swarmd import api
from swarmd.common.clock import SystemClock
from swarmd.security.backup_format import PartWriter, SecretKind
from swarmd.security.root_ca import RootCA
from swarmd.store import MemoryBackend, Store, backup
from tests.support.host.ports import free_port
from tests.support.objects import builders

PASSPHRASE = "correct horse battery staple"
MANAGER_ADDRESS = f"127.0.0.1:{free_port()}"  # A restore connects to it.
KEY = bytes(range(32))


def rooted_cluster() -> api.Cluster:
    root = RootCA.create(SystemClock().now())
    return builders.cluster(root_ca=api.RootCA(ca_cert=root.certificate_pem, ca_key=root.key_pem))


async def write_backup(
    path: Path,
    *objects: api.Secret,
    cluster: api.Cluster | None = None,
    kind: SecretKind = SecretKind.RECOVERY_KEY,
) -> None:
    """Back up a cluster with one manager and these secrets, encrypted with KEY or PASSPHRASE."""
    clock = SystemClock()
    status = api.ManagerStatus(leader=True, addr=MANAGER_ADDRESS)
    manager = builders.node("old", role=api.NodeRole.MANAGER, manager_status=status)
    async with Store(MemoryBackend(), clock) as store:
        await store.update(lambda tx: tx.clusters.create(cluster or rooted_cluster()))
        await store.update(lambda tx: tx.nodes.create(manager))
        await store.batch([lambda tx, item=item: tx.secrets.create(item) for item in objects])
        parts = list(backup.iter_parts(backup.take_snapshot(store, clock.now())))
    with path.open("wb") as file:
        secret = KEY if kind is SecretKind.RECOVERY_KEY else PASSPHRASE.encode()
        writer = PartWriter(file, kind, secret)
        for part in parts:
            writer.write(part.SerializeToString(), last=part is parts[-1])
