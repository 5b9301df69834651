"""Share packages and root file systems between the stages and suites of one run."""

import fcntl
import os
import shutil
from collections.abc import Callable
from pathlib import Path

VARIABLE = "TEST_BUILD_CACHE"


def build_once(name: str, build: Callable[[Path], object], default: Path) -> Path:
    """Return a directory that `build` has created, in the run's cache or else in `default`."""
    cache = Path(os.environ.get(VARIABLE, default))
    path, done = cache / name, cache / f"{name}.done"
    with (cache / f"{name}.lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not done.exists():
            shutil.rmtree(path, ignore_errors=True)
            build(path)
            done.touch()
    return path
