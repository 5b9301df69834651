"""Docker's security options, as given to `--security-opt` and Compose's `security_opt`."""

import re
from collections.abc import Iterable

from swarmd import api
from swarmd.rules.settings.option_types import BOOLEAN


class UnsupportedError(ValueError):
    """A service spec has no field for the option."""


def apply(container: api.ContainerSpec, text: str) -> None:
    """Apply one option, written with "=" or ":"; raise ValueError if that is not possible."""
    privileges = container.privileges
    match re.split("[=:]", text.strip(), maxsplit=2):
        case ["no-new-privileges", *value]:
            enabled = BOOLEAN.parse(":".join(value)) if value else True
            if enabled != privileges.no_new_privileges:  # an empty message would replace the tasks
                privileges.no_new_privileges = enabled
        case _:
            raise UnsupportedError("only no-new-privileges is supported")


def capability(name: str) -> str:
    """Return the canonical spelling of a capability: `net_admin` becomes `CAP_NET_ADMIN`."""
    upper = name.strip().upper()
    return upper if upper == "ALL" or upper.startswith("CAP_") else f"CAP_{upper}"


def capability_list(names: Iterable[str]) -> list[str]:
    """Return the canonical form of a list of capabilities to add or drop."""
    canonical = set(map(capability, names))
    return ["ALL"] if "ALL" in canonical else sorted(canonical)
