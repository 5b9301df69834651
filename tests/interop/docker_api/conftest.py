"""TLS files for Engine API tests."""

import datetime as dt
from pathlib import Path

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat


@pytest.fixture(scope="module")
def tls(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """What dockerd and docker would have: a CA, and a certificate of it for both."""
    directory = tmp_path_factory.mktemp("tls")
    now = dt.datetime.now(dt.UTC)
    ca_key, key = ec.generate_private_key(ec.SECP256R1()), ec.generate_private_key(ec.SECP256R1())
    ca_name = x509.Name([x509.NameAttribute(x509.NameOID.COMMON_NAME, "ca")])
    own_name = x509.Name([x509.NameAttribute(x509.NameOID.COMMON_NAME, "anna")])

    def certificate(name, of, is_ca):
        made = x509.CertificateBuilder(ca_name, name, of.public_key(), x509.random_serial_number())
        day = dt.timedelta(days=1)
        made = made.not_valid_before(now - day).not_valid_after(now + day)
        made = made.add_extension(x509.BasicConstraints(is_ca, None), critical=True)
        names = x509.SubjectAlternativeName([x509.DNSName("localhost")])
        return made.add_extension(names, critical=False).sign(ca_key, hashes.SHA256())

    plain = (Encoding.PEM, PrivateFormat.PKCS8, NoEncryption())
    (directory / "ca.pem").write_bytes(certificate(ca_name, ca_key, True).public_bytes(plain[0]))
    (directory / "cert.pem").write_bytes(certificate(own_name, key, False).public_bytes(plain[0]))
    (directory / "key.pem").write_bytes(key.private_bytes(*plain))
    return directory
