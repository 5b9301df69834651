"""Tests that encrypted private keys use SwarmKit's format and interoperate with OpenSSL."""

import base64
import shutil
import subprocess

import pytest
from cryptography.hazmat.primitives import serialization

from swarmd.security import pkcs8
from swarmd.security.certificates import new_request

UNLOCK_KEY = b"0123456789abcdef0123456789abcdef"
# Generated with: openssl pkcs8 -topk8 -v2 aes-256-cbc -v2prf hmacWithSHA1 -iter 2048
ENCRYPTED = """
MIHeMEkGCSqGSIb3DQEFDTA8MBsGCSqGSIb3DQEFDDAOBAjB4VJfEFjqVwICCAAwHQYJYIZIAWUDBAEqBBAHKP32fJRn9UKH
lgOHu5miBIGQCnrZGovdvnzrK7Nsfd8eg/je3LwGubanAt+j+g6E3YeBjfzU4CMkqlB2EA9BLuuEyOshwE4ybun94uP33HFq
138hbpi4lXwX6qM/k+V+lflERYfkAFB0rK0kK1DKqB3Aig7RgpqMWb6fE9efMyQYt7A3qKDwGhXZEi8HVTnPGUZa+cjbn1vP
w3XRnphyFhj5
"""
PLAIN = """
MIGHAgEAMBMGByqGSM49AgEGCCqGSM49AwEHBG0wawIBAQQgMBhMeFVkqqDtmN9OyRkq/Gm7iIfEXvA6MurjEQLtAwShRANC
AASFegvvzrz0g4CFUc/lLT6FSh+zCWqPM89xHqdSiOSHLIB1gg2p6/+TX0nGVSraViJqL+EzBnPmS75nDwu4uDYB
"""


def _der(text: str) -> bytes:
    return base64.b64decode(text)


def _new_key() -> bytes:
    key = serialization.load_pem_private_key(new_request()[1], None)
    return key.private_bytes(
        serialization.Encoding.DER,
        serialization.PrivateFormat.PKCS8,
        serialization.NoEncryption(),
    )


def test_decrypts_openssl_output():
    assert _der(PLAIN) == pkcs8.decrypt(_der(ENCRYPTED), UNLOCK_KEY)


def test_round_trip():
    key = _new_key()
    assert key == pkcs8.decrypt(pkcs8.encrypt(key, UNLOCK_KEY), UNLOCK_KEY)


@pytest.mark.skipif(shutil.which("openssl") is None, reason="openssl is not installed")
def test_openssl_decrypts_output(tmp_path):
    key, path = _new_key(), tmp_path / "key.der"
    path.write_bytes(pkcs8.encrypt(key, UNLOCK_KEY))
    argv = ["openssl", "pkcs8", "-inform", "DER", "-outform", "DER", "-in", str(path)]
    password = f"pass:{UNLOCK_KEY.decode()}"
    result = subprocess.run([*argv, "-passin", password], capture_output=True, check=True)
    decrypted = serialization.load_der_private_key(result.stdout, None)
    original = serialization.load_der_private_key(key, None)
    assert original.private_numbers() == decrypted.private_numbers()


def test_der_structure_matches_swarmkit():
    """Everything but salt, IV and ciphertext must match: PBES2, no explicit PRF, 2048 rounds."""
    actual, expected = pkcs8.encrypt(_der(PLAIN), UNLOCK_KEY), _der(ENCRYPTED)
    assert len(expected) == len(actual)
    parts = (slice(35), slice(43, 62), slice(78, 81))
    assert [expected[part] for part in parts] == [actual[part] for part in parts]


@pytest.mark.parametrize("wrong", [b"x" * 32, b"", UNLOCK_KEY[:-1]])
def test_wrong_key_is_rejected(wrong):
    with pytest.raises(ValueError, match="cannot decrypt"):
        pkcs8.decrypt(_der(ENCRYPTED), wrong)


@pytest.mark.parametrize("garbage", [b"", b"\x30", b"garbage", bytes(200)])
def test_garbage_is_rejected(garbage):
    with pytest.raises(ValueError, match="cannot decrypt"):
        pkcs8.decrypt(garbage, UNLOCK_KEY)
