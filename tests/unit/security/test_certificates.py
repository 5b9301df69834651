"""Tests for saving and loading a node's certificates and key."""

import stat

import pytest

from swarmd.errors import CorruptStateError
from swarmd.security import certificates as module
from swarmd.security import key_file
from swarmd.security.certificates import NodeCertificates
from swarmd.security.root_ca import RootCA
from swarmd.state.state_dir import StateDir
from tests.fakes.clock import START
from tests.unit.security.builders import make_certificates


@pytest.fixture
def state_dir(tmp_path):
    state_dir = StateDir(tmp_path)
    state_dir.make()
    return state_dir


@pytest.fixture(scope="module")
def root():
    return RootCA.create(START)


def test_round_trip(state_dir, root):
    node = make_certificates(root, START)
    node.save(state_dir)
    assert node == NodeCertificates.load(state_dir)


def test_only_key_file_is_private(state_dir, root):
    make_certificates(root, START).save(state_dir)
    modes = [
        stat.S_IMODE(path.stat().st_mode)
        for path in (state_dir.node_key, state_dir.node_certificate, state_dir.root_ca)
    ]
    assert [0o600, 0o644, 0o644] == modes


def test_save_preserves_key_headers(state_dir, root):
    make_certificates(root, START).save(state_dir)
    key_file.write(state_dir.node_key, key_file.read(state_dir.node_key).pem, {"raft-dek": "x"})
    make_certificates(root, START).save(state_dir)
    assert {"raft-dek": "x"} == key_file.read(state_dir.node_key).headers


def test_expired_certificate_still_loads(state_dir, root):
    node = make_certificates(root, START)
    node.save(state_dir)
    assert not node.is_expired(START)
    assert NodeCertificates.load(state_dir).is_expired(START + 2161 * 3600)


@pytest.mark.parametrize("name", ["root_ca", "node_certificate", "node_key"])
@pytest.mark.parametrize("content", [None, b"", b"garbage"], ids=["missing", "empty", "garbage"])
def test_invalid_file_is_reported_with_recovery_advice(state_dir, root, name, content):
    make_certificates(root, START).save(state_dir)
    path = getattr(state_dir, name)
    path.unlink() if content is None else path.write_bytes(content)
    with pytest.raises(CorruptStateError) as caught:
        NodeCertificates.load(state_dir)
    assert str(caught.value).startswith(f"{path} cannot be used: ")
    assert "backup" in str(caught.value)


def test_mismatched_key_is_reported(state_dir, root):
    make_certificates(root, START).save(state_dir)
    key_file.write(state_dir.node_key, make_certificates(root, START).key_pem, {})
    with pytest.raises(CorruptStateError, match=r"swarm-node\.key cannot be used: it does not"):
        NodeCertificates.load(state_dir)


def test_untrusted_certificate_is_reported(state_dir, root):
    make_certificates(root, START).save(state_dir)
    state_dir.root_ca.write_bytes(RootCA.create(START).certificate_pem)
    with pytest.raises(CorruptStateError, match=r"swarm-node\.crt cannot be used: it was not sig"):
        NodeCertificates.load(state_dir)


def test_certificate_without_node_identity_is_reported(state_dir, root):
    make_certificates(root, START).save(state_dir)
    state_dir.node_certificate.write_bytes(root.certificate_pem)
    with pytest.raises(CorruptStateError, match=r"swarm-node\.crt .* not a swarm node certificate"):
        NodeCertificates.load(state_dir)


class Crash(BaseException):
    """A simulated process crash."""


@pytest.mark.parametrize("writes", range(4))
def test_interrupted_save_leaves_old_or_new_certificate(state_dir, root, monkeypatch, writes):
    old, new = make_certificates(root, START), make_certificates(root, START)
    old.save(state_dir)
    remaining_writes = iter(range(writes))
    original = module.replace_file

    def replace_file(path, data, mode=0o600):
        if next(remaining_writes, None) is None:
            raise Crash
        original(path, data, mode)

    monkeypatch.setattr(module, "replace_file", replace_file)
    monkeypatch.setattr(key_file, "replace_file", replace_file)
    monkeypatch.setattr(module.Path, "replace", crash_on(state_dir.node_certificate))
    with pytest.raises(Crash):
        new.save(state_dir)
    monkeypatch.undo()
    assert (new if writes == 3 else old) == NodeCertificates.load(state_dir)


def crash_on(path):
    original = module.Path.replace

    def replace(self, target):
        if target == path:
            raise Crash
        return original(self, target)

    return replace
