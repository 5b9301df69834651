"""A shortage of file descriptors in the test process."""

import contextlib
import resource
from collections.abc import Iterator


@contextlib.contextmanager
def limit_descriptors(limit: int) -> Iterator[None]:
    """Make it fail with EMFILE to open a descriptor whose number is `limit` or higher."""
    limits = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (limit, limits[1]))
    try:
        yield
    finally:
        resource.setrlimit(resource.RLIMIT_NOFILE, limits)


def no_descriptors() -> contextlib.AbstractContextManager[None]:
    """Make every attempt to open a file fail with EMFILE."""
    return limit_descriptors(0)
