"""Run swarmctl as a process with binary streams, which exec and cp use directly."""

import contextlib
import subprocess
import sys
from collections.abc import Iterator
from typing import Any

from tests.support.nodes.cluster import RealNode
from tests.support.paths import ROOT

_SWARMCTL = (sys.executable, "-m", "swarmd.ctl")


def run_ctl(node: RealNode, *args: str, stdin: bytes = b"") -> "subprocess.CompletedProcess[bytes]":
    return subprocess.run(
        [*_SWARMCTL, *args],
        input=stdin,
        env=node.environment,
        cwd=ROOT,
        capture_output=True,
        timeout=120,
        check=False,
    )


@contextlib.contextmanager
def spawn_ctl(node: RealNode, *args: str, **streams: int) -> Iterator[Any]:
    """Yield a running swarmctl, with pipes for the streams that are not given."""
    pipes: Any = dict.fromkeys(("stdin", "stdout", "stderr"), subprocess.PIPE) | streams
    with subprocess.Popen([*_SWARMCTL, *args], env=node.environment, cwd=ROOT, **pipes) as process:
        try:
            yield process
        finally:
            process.kill()
