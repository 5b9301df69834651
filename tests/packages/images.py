"""The root file system of each Debian release."""

from functools import partial
from pathlib import Path

from tests.support.debian import bootstrap
from tests.support.versions.build_cache import build_once

_TOOLS = "procps,man-db,bash-completion"
_DEPENDENCIES = "python3 iproute2 nftables netbase"
_PERSONAL = "python3-venv pipx libpam-systemd"
_SERVERS = "etcd-server redis-server docker.io docker-cli dnsmasq-base ufw firewalld nginx pebble"
_EXAMPLES = (
    "gunicorn python3-flask python3-rq postgresql alembic python3-psycopg2 restic"
    " restic-rest-server openssh-server docker-buildx docker-registry python3-pip logrotate"
    " mariadb-server php-mysql git python3-setproctitle"
)
MIGRATED_PROGRAMS = (
    "supervisor cron gunicorn celery python3-rq redis-server default-jre-headless php-fpm"
    " libfcgi-bin python3-flask puma ruby-sidekiq"
)
_MANAGEMENT = "puppet-agent puppet-module-camptocamp-systemd"
_PACKAGES = {
    "bullseye": (_TOOLS, f"{_DEPENDENCIES} etcd-server"),
    "bookworm": (_TOOLS, f"{_DEPENDENCIES} python3-venv"),
    "trixie": (
        f"{_TOOLS},systemd-sysv,systemd-resolved,dbus,sudo,curl,busybox-static",
        f"{_DEPENDENCIES} {_PERSONAL} {_SERVERS} {_EXAMPLES} {MIGRATED_PROGRAMS} {_MANAGEMENT}",
    ),
}
"""The packages that each release has installed, and those that it can install."""


def create_image(directory: Path, suite: str) -> Path:
    """Return a root file system, which the caller must not change."""
    installed, available = _PACKAGES[suite]
    create = partial(bootstrap, suite=suite, installed=installed, available=available)
    return build_once(suite, create, directory).resolve()  # `cp -a` would copy only a link
