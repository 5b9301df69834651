"""Tests for cluster creation, its crash recovery and the checks on later starts."""

from random import Random

import pytest

from swarmd import api
from swarmd.api import times
from swarmd.config import NodeConfig
from swarmd.errors import CannotBootError, CorruptStateError
from swarmd.security import certificates, join_tokens, key_file, root_ca
from swarmd.security.certificates import NodeCertificates
from swarmd.security.identity import MANAGER, WORKER, Identity
from swarmd.security.root_ca import RootCA
from swarmd.state.state_dir import StateDir
from swarmd.store import MemoryBackend, Store
from tests.fakes.clock import FakeClock
from tests.support.objects import builders
from tests.unit.security.builders import make_certificates
from workers.manager.membership.startup.bootstrap import bootstrap

CONFIG = NodeConfig(hostname="host1")
NINETY_DAYS = 90 * 24 * 3600


class Crash(BaseException):
    """A simulated crash."""


@pytest.fixture
def clock():
    return FakeClock()


@pytest.fixture
def state_dir(tmp_path):
    state_dir = StateDir(tmp_path)
    state_dir.make()
    return state_dir


@pytest.fixture
async def store(clock):
    async with Store(MemoryBackend(), clock) as store:
        yield store


@pytest.fixture
def start(store, state_dir, clock):
    """Provide a function that bootstraps the manager."""

    async def start(config=CONFIG):
        return await bootstrap(store, state_dir, config, clock, Random(1))

    return start


def cluster_of(store):
    (cluster,) = store.view().clusters.find()
    return cluster


async def test_first_start_creates_cluster(start, store, state_dir):
    identity = await start()
    assert Identity(identity.node_id, MANAGER, cluster_of(store).id) == identity
    assert identity == NodeCertificates.load(state_dir).identity


async def test_cluster_has_swarmkit_defaults(start, store):
    await start()
    spec = cluster_of(store).spec
    assert "default" == spec.annotations.name
    assert 5 == spec.orchestration.task_history_retention_limit
    assert 5 == times.seconds(spec.dispatcher.heartbeat_period)
    assert NINETY_DAYS == times.seconds(spec.ca_config.node_cert_expiry)
    assert (
        api.RaftConfig(
            snapshot_interval=10_000,
            log_entries_for_slow_followers=500,
            heartbeat_tick=1,
            election_tick=10,
        )
        == spec.raft
    )
    assert spec.HasField("encryption_config")


async def test_cluster_has_root_tokens_and_network_keys(start, store, state_dir):
    await start()
    cluster = cluster_of(store)
    ca = cluster.root_ca
    assert state_dir.root_ca.read_bytes() == ca.ca_cert
    assert root_ca.digest(ca.ca_cert) == ca.ca_cert_hash
    assert ca.join_tokens.worker != ca.join_tokens.manager
    for token in (ca.join_tokens.worker, ca.join_tokens.manager):
        assert ca.ca_cert_hash == join_tokens.parse(token).root_digest
    assert 6 == len(cluster.network_bootstrap_keys)


async def test_own_node_is_accepted_manager(start, store):
    identity = await start()
    node = store.view().nodes.get(identity.node_id)
    assert api.NodeRole.MANAGER == node.role == node.spec.desired_role
    assert api.NodeSpec.Membership.ACCEPTED == node.spec.membership
    assert api.IssuanceStatus.State.ISSUED == node.certificate.status.state


async def test_second_start_changes_nothing(start, store, state_dir):
    first = await start()
    version, files = store.version, NodeCertificates.load(state_dir)
    assert first == await start()
    assert (version, files) == (store.version, NodeCertificates.load(state_dir))


async def test_crash_before_commit_leaves_no_state(start, store, monkeypatch):
    async def crash(change):
        raise Crash

    monkeypatch.setattr(store, "update", crash)
    with pytest.raises(Crash):
        await start()
    monkeypatch.undo()
    await start()
    assert 1 == len(store.view().nodes)


@pytest.mark.parametrize("files_written", range(5))
async def test_crash_while_writing_files_is_recovered(
    start, store, state_dir, monkeypatch, files_written
):
    """The steps are the root, the staged certificate, the key and the final rename."""
    remaining = iter(range(files_written))

    def inject_crash(module, name):
        real = getattr(module, name)

        def replace(*args):
            if next(remaining, None) is None:
                raise Crash
            return real(*args)

        monkeypatch.setattr(module, name, replace)

    inject_crash(certificates, "replace_file")
    inject_crash(key_file, "replace_file")
    if files_written < 3:
        with pytest.raises(Crash):
            await start()
        cluster_id = cluster_of(store).id
        (node,) = store.view().nodes.find()
        monkeypatch.undo()
        assert Identity(node.id, MANAGER, cluster_id) == await start()
    else:
        await start()
        monkeypatch.undo()
        if files_written == 3:  # the certificate is still staged
            state_dir.node_certificate.rename(
                state_dir.node_certificate.with_name(".swarm-node.crt")
            )
        await start()
    assert 1 == len(store.view().nodes) == len(store.view().clusters)
    assert NodeCertificates.load(state_dir).identity.cluster_id == cluster_of(store).id


async def test_expired_certificate_is_replaced(start, state_dir, clock):
    first = await start()
    clock.advance(seconds=NINETY_DAYS + 1)
    assert first == await start()
    assert not NodeCertificates.load(state_dir).is_expired(clock.now())


async def test_not_yet_valid_certificate_is_replaced(start, store, state_dir, clock):
    """The clock was ahead when the certificate was issued and has since been corrected."""
    clock.advance(seconds=5 * 3600.0)
    first = await start()
    behind = FakeClock()
    assert not NodeCertificates.load(state_dir).is_valid(behind.now())
    assert first == await bootstrap(store, state_dir, CONFIG, behind, Random(1))
    assert NodeCertificates.load(state_dir).is_valid(behind.now())


async def test_custom_root_is_used(start, store, tmp_path, clock):
    custom = RootCA.create(clock.now())
    certificate, key = tmp_path / "ca.crt", tmp_path / "ca.key"
    certificate.write_bytes(custom.certificate_pem)
    key.write_bytes(custom.key_pem)
    config = NodeConfig(hostname="host1", root_ca_cert=str(certificate), root_ca_key=str(key))
    await start(config)
    root = cluster_of(store).root_ca
    assert (custom.certificate_pem, custom.key_pem) == (root.ca_cert, root.ca_key)


@pytest.mark.parametrize("content", [b"", b"garbage"])
async def test_invalid_custom_root_is_reported(start, tmp_path, content):
    certificate = tmp_path / "ca.crt"
    certificate.write_bytes(content)
    config = NodeConfig(
        hostname="host1", root_ca_cert=str(certificate), root_ca_key=str(tmp_path / "no")
    )
    with pytest.raises(CannotBootError, match=r"--root-ca-cert .*ca\.crt"):
        await start(config)


async def test_external_ca_option_is_stored(start, store):
    text = "protocol=cfssl,url=https://ca.example/sign,profile=node"
    await start(NodeConfig(hostname="host1", external_ca=(text,)))
    (ca,) = cluster_of(store).spec.ca_config.external_cas
    assert ("https://ca.example/sign", {"profile": "node"}) == (ca.url, dict(ca.options))


async def test_invalid_external_ca_option_is_reported(start):
    with pytest.raises(CannotBootError, match="--external-ca x: "):
        await start(NodeConfig(hostname="host1", external_ca=("x",)))


async def test_missing_node_object_is_recreated(start, store):
    identity = await start()
    await store.update(lambda tx: tx.nodes.delete(identity.node_id))
    await start()
    assert identity.node_id == store.view().nodes.get(identity.node_id).id


async def test_missing_certificate_with_multiple_managers_fails(start, store, state_dir):
    await start()
    await store.update(lambda tx: tx.nodes.create(builders.node(role=api.NodeRole.MANAGER)))
    state_dir.node_certificate.unlink()
    with pytest.raises(CorruptStateError, match=r"swarm-node\.crt .* 2 managers"):
        await start()


@pytest.mark.parametrize("kept", ["root_ca", "node_certificate"])
async def test_certificates_without_store_are_not_overwritten(start, state_dir, clock, kept):
    make_certificates(RootCA.create(clock.now()), clock.now()).save(state_dir)
    for name in {"root_ca", "node_certificate", "node_key"} - {kept}:
        getattr(state_dir, name).unlink()
    with pytest.raises(CorruptStateError, match=r"contains no cluster.*was lost") as caught:
        await start()
    assert str(getattr(state_dir, kept)) in str(caught.value)
    assert getattr(state_dir, kept).exists()


async def test_certificate_from_other_cluster_is_rejected(start, state_dir, clock):
    await start()
    make_certificates(RootCA.create(clock.now()), clock.now()).save(state_dir)
    with pytest.raises(CorruptStateError, match="one of them comes from another node"):
        await start()


async def test_mismatched_root_is_rejected(start, store, state_dir, clock):
    identity = await start()
    other = RootCA.create(clock.now())
    make_certificates(other, clock.now(), cluster_id=identity.cluster_id).save(state_dir)
    with pytest.raises(CorruptStateError, match=r"swarm-root-ca\.crt"):
        await start()


async def test_worker_certificate_is_rejected(start, store, state_dir, clock):
    identity = await start()
    ca = cluster_of(store).root_ca
    root = RootCA(ca.ca_cert, ca.ca_key)
    make_certificates(root, clock.now(), role=WORKER, cluster_id=identity.cluster_id).save(
        state_dir
    )
    with pytest.raises(CorruptStateError, match="swarm-worker, not a manager"):
        await start()


async def test_corrupt_key_file_is_reported(start, state_dir):
    await start()
    state_dir.node_key.write_bytes(b"garbage")
    with pytest.raises(CorruptStateError, match=r"swarm-node\.key"):
        await start()


async def test_unwritable_directory_is_reported(start, state_dir):
    state_dir.root_ca.parent.rmdir()
    with pytest.raises(CannotBootError, match=r"cannot write to .*certificates"):
        await start()


async def test_autolock_option_creates_unlock_key(start, store):
    await start(NodeConfig(hostname="host1", autolock=True))
    cluster = cluster_of(store)
    assert cluster.spec.encryption_config.auto_lock_managers
    assert [(MANAGER, 32)] == [(key.subsystem, len(key.key)) for key in cluster.unlock_keys]


async def test_autolock_option_is_ignored_for_existing_cluster(start, store):
    await start()
    await start(NodeConfig(hostname="host1", autolock=True))
    assert not cluster_of(store).spec.encryption_config.auto_lock_managers
    assert [] == list(cluster_of(store).unlock_keys)


async def test_invalid_certificate_that_cannot_be_replaced_does_not_stop_the_boot(
    start, clock, monkeypatch
):
    def fail(*_):
        raise OSError(28, "No space left on device")

    first = await start()
    clock.advance(seconds=NINETY_DAYS + 1)
    monkeypatch.setattr(NodeCertificates, "save", fail)
    assert first == await start()
