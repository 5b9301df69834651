"""A node and helpers for the tests of confined host processes."""

import contextlib
import tempfile
from collections.abc import Iterator
from pathlib import Path

import pytest

from swarmd import api
from swarmd.system.sandbox.sandbox_support import find_obstacle
from tests.support.nodes.cluster import RealNode, wait
from tests.support.nodes.exec_client import run_ctl

SECONDS = 90
SLEEP = ("sleep", "1000")
PROBE = """for p; do
    if [ -d "$p" ]; then
        [ -n "$(ls -A "$p")" ] && r=r || r=-
        touch "$p/.probe" && rm "$p/.probe" && w=w || w=-
    else
        (: <"$p") && r=r || r=-
        [ -e "$p" ] && (: >>"$p") && w=w || w=-
    fi
    echo $r$w
done 2>/dev/null"""
"""Prints `rw`, `r-`, `-w` or `--` for each argument. An empty directory counts as unreadable."""


@contextlib.contextmanager
def visible_directory() -> Iterator[Path]:
    """Yield a directory that no default rule of a sandbox hides, unlike those in /tmp."""
    if obstacle := find_obstacle():
        pytest.skip(f"requires root and a kernel with sandboxes: {obstacle.cause}")
    with tempfile.TemporaryDirectory(prefix="swd", dir="/srv") as name:
        Path(name).chmod(0o755)
        yield Path(name)


def open_directory(path: Path) -> Path:
    """Create a directory with a file, both of which every user can write to."""
    path.mkdir(parents=True)
    path.chmod(0o777)
    (path / "file").write_text("content\n")
    (path / "file").chmod(0o666)
    return path


def ctl(node: RealNode, *args: str) -> str:
    result = node.ctl(*args)
    assert 0 == result.returncode, result.stdout + result.stderr
    return result.stdout


class Service:
    """A host process service, created without waiting for it."""

    def __init__(self, node: RealNode, *flags: str, command=SLEEP) -> None:
        self.node = node
        self.id = ctl(node, "service", "create", "--detach", *flags, "host", *command).split()[0]

    @property
    def pid(self) -> int:
        (pid,) = self.node.wait_running(self.id, 1).values()
        return pid

    def shell(self, script: str, *args: object, flags=()) -> str:
        self.node.wait_running(self.id, 1)
        result = run_ctl(
            self.node, "exec", *flags, self.id, "sh", "-c", script, "sh", *map(str, args)
        )
        assert 0 == result.returncode, result.stderr
        return result.stdout.decode()

    def access(self, paths, flags=()) -> dict:
        return dict(zip(paths, self.shell(PROBE, *paths, flags=flags).split(), strict=True))

    def final_status(self) -> api.TaskStatus:
        def ended():
            statuses = (task.status for task in self.node.tasks(self.id))
            return [status for status in statuses if status.state > api.TaskState.RUNNING]

        wait(ended, "a task to end", SECONDS)
        return ended()[0]

    def output(self) -> str:
        """Return the output of a task that succeeds."""
        status = self.final_status()
        logs = self.node.ctl("service", "logs", "--raw", self.id)
        assert api.TaskState.COMPLETE == status.state, status.err + logs.stdout + logs.stderr
        return logs.stdout
