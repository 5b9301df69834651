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
    """Return a directory with a CA, and one certificate for both the server and the client."""
    directory = tmp_path_factory.mktemp("tls")
    now = dt.datetime.now(dt.UTC)
    ca_key, key = ec.generate_private_key(ec.SECP256R1()), ec.generate_private_key(ec.SECP256R1())
    ca_name = x509.Name([x509.NameAttribute(x509.NameOID.COMMON_NAME, "ca")])
    leaf_name = x509.Name([x509.NameAttribute(x509.NameOID.COMMON_NAME, "anna")])

    def certificate(name, subject_key, is_ca):
        builder = x509.CertificateBuilder(
            ca_name, name, subject_key.public_key(), x509.random_serial_number()
        )
        day = dt.timedelta(days=1)
        builder = builder.not_valid_before(now - day).not_valid_after(now + day)
        builder = builder.add_extension(x509.BasicConstraints(is_ca, None), critical=True)
        names = x509.SubjectAlternativeName([x509.DNSName("localhost")])
        return builder.add_extension(names, critical=False).sign(ca_key, hashes.SHA256())

    pem = (Encoding.PEM, PrivateFormat.PKCS8, NoEncryption())
    (directory / "ca.pem").write_bytes(certificate(ca_name, ca_key, True).public_bytes(pem[0]))
    (directory / "cert.pem").write_bytes(certificate(leaf_name, key, False).public_bytes(pem[0]))
    (directory / "key.pem").write_bytes(key.private_bytes(*pem))
    return directory
