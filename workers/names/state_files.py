"""Read and watch the state files that the agent writes for the DNS server."""

import contextlib
from collections.abc import Callable
from pathlib import Path

from swarmd.api.protos.discovery_pb2 import FollowResponse
from swarmd.state import cache_files, mirror
from swarmd.system.files.path_events import watch_files


def read_discovery(path: Path) -> FollowResponse | None:
    """Read the routing view. Return None if the file is missing, empty or damaged."""
    discovery = cache_files.load(FollowResponse, path, lambda: mirror.read(path))
    return discovery if discovery and discovery.ListFields() else None


def watch_file(
    path: Path, on_change: Callable[[], None]
) -> contextlib.AbstractContextManager[None]:
    """Call `on_change` from the event loop whenever the file or its mirror is replaced.

    Raises OSError.
    """
    paths = [path]
    with contextlib.suppress(OSError):  # Without a tmpfs, there are no mirrors.
        paths.append(mirror.mirror_path(path))
    return watch_files(paths, on_change)
