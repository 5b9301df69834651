"""Validation of object names."""

import re
from typing import Final

from swarmd import api
from swarmd.common.text import NAME
from swarmd.errors import InvalidArgumentError

_MAX_DNS_LABEL_LENGTH: Final = 63
_MAX_FILE_NAME_LENGTH: Final = 64
# This pattern avoids catastrophic backtracking.
_FILE_NAME: Final = re.compile(r"[A-Za-z0-9](?:[A-Za-z0-9_.-]*[A-Za-z0-9])?")


def check_dns_name(annotations: api.Annotations) -> None:
    """Validate a service or network name, which must be a single DNS label."""
    name = annotations.name
    if not name:
        raise InvalidArgumentError("meta: name must be provided")
    if not NAME.fullmatch(name):
        raise InvalidArgumentError("name must be valid as a DNS name component")
    if len(name) > _MAX_DNS_LABEL_LENGTH:
        raise InvalidArgumentError(f"name must be {_MAX_DNS_LABEL_LENGTH} characters or fewer")


def check_file_name(annotations: api.Annotations) -> None:
    """Validate a secret or config name, which is used as a file name."""
    name = annotations.name
    if not name:
        raise InvalidArgumentError("name must be provided")
    if len(name) > _MAX_FILE_NAME_LENGTH or not _FILE_NAME.fullmatch(name):
        raise InvalidArgumentError(
            f"invalid name, only {_MAX_FILE_NAME_LENGTH} [a-zA-Z0-9-_.] characters allowed, "
            "and the start and end character must be [a-zA-Z0-9]"
        )
