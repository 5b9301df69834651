"""The root file system of each Debian release."""

from pathlib import Path

from tests.support.debian import bootstrap

_TOOLS = "procps,man-db,bash-completion"
_DEPENDENCIES = "python3 iproute2 nftables netbase"
_SERVERS = "etcd-server redis-server docker.io docker-cli dnsmasq-base ufw firewalld nginx pebble"
_EXAMPLES = (
    "gunicorn python3-flask python3-rq postgresql alembic python3-psycopg2 restic"
    " restic-rest-server openssh-server docker-buildx docker-registry python3-pip"
)
_PACKAGES = {
    "bullseye": (_TOOLS, f"{_DEPENDENCIES} etcd-server"),
    "bookworm": (_TOOLS, f"{_DEPENDENCIES} python3-venv"),
    "trixie": (
        f"{_TOOLS},systemd-sysv,systemd-resolved,dbus,sudo,curl,busybox-static",
        f"{_DEPENDENCIES} python3-venv {_SERVERS} {_EXAMPLES}",
    ),
}
"""The packages that each release has installed, and those that it can install."""


def create_image(directory: Path, suite: str, programs: str = "") -> Path:
    """Create a root file system that can also install the packages in `programs`."""
    installed, available = _PACKAGES[suite]
    bootstrap(directory / suite, suite, installed=installed, available=f"{available} {programs}")
    return directory / suite
