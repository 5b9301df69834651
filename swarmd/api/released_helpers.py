"""Released helpers that have no current equivalent. Only `swarmd.released` refers to them."""

from collections.abc import Mapping
from typing import Final

from swarmd import api
from swarmd.api import labels
from swarmd.api.networking import listening
from swarmd.api.replicas import traits
from swarmd.api.settings import options

WATCHING: Final = ": watching "
WAITS_FOR_NODE: Final = ("pinned to ", "kept on ")
NETWORK_UNAVAILABLE: Final = "network support is unavailable"
SETUP_ERROR: Final = "artifact: the setup command"


def set_on(spec: api.ServiceSpec, wanted: Mapping[str, str]) -> None:
    """Set the bind addresses of ports, and remove those of ports that are not published."""
    listening.update_label(spec, wanted)
    listed = listening.read(spec.annotations.labels.get(labels.LISTEN, ""))
    unpublished = set(filter(listening.is_key, listed))
    unpublished -= set(map(listening.key, spec.endpoint.ports))
    listening.update_label(spec, dict.fromkeys(unpublished, ""))


def umask(text: str) -> int:
    """Parse a `swarmd.umask` label."""
    return int(options.BY_LABEL[labels.UMASK].parse(text))


def exit_codes(text: str) -> frozenset[int]:
    """Parse a `swarmd.exitcodes` label."""
    return frozenset(options.BY_LABEL[labels.EXIT_CODES].parse(text))


def must_finish(task: api.Task) -> bool:
    return traits.of_task(task).must_finish


def has_data(values: options.ServiceOptions) -> bool:
    return traits.of_options(values).has(traits.OWN_DIRECTORY)


def is_exclusive(values: options.ServiceOptions) -> bool:
    return traits.of_options(values).locks_data
