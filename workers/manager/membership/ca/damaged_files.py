"""Repair a manager's certificate files. The functions block and may raise OSError."""

from pathlib import Path

from cryptography import x509

from swarmd.common.logs import fields, get_logger
from swarmd.security.certificates import PUBLIC_FILE, NodeCertificates
from swarmd.state.state_dir import StateDir, replace_file

log = get_logger(__name__)


def set_aside_if_damaged(path: Path) -> bool:
    """Rename the file if it holds no certificate, and return whether it did."""
    try:
        x509.load_pem_x509_certificates(path.read_bytes())
    except ValueError:
        aside = path.replace(path.with_name(f"{path.name}.damaged"))
        log.warning("set a damaged certificate aside", extra=fields(file=aside))
        return True
    return False


def restore_files(certificates: NodeCertificates, state_dir: StateDir) -> None:
    """Write missing or damaged certificates again, because the agent reads them at each start."""
    for path, pem in (
        (state_dir.root_ca, certificates.root_pem),
        (state_dir.node_certificate, certificates.certificate_pem),
    ):
        if not path.exists() or set_aside_if_damaged(path):
            replace_file(path, pem, PUBLIC_FILE)
