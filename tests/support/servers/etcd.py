"""Run real etcd members that communicate over Unix sockets.

As in swarmd, each member reaches its peers through sockets in its own directory. Here these are
symlinks to the peers' sockets, so removing a link disconnects a peer.
"""

import asyncio
import contextlib
import os
import shutil
import signal
import subprocess
from pathlib import Path

from swarmd.errors import UnavailableError
from swarmd.store.etcd import EtcdClient
from tests.fakes.running_node import freeze


def skip_reason() -> str:
    """Return why etcd cannot run on this host, or an empty string if it can."""
    return "" if shutil.which("etcd") else "not installed: etcd-server"


class Member:
    """An etcd process whose data directory persists across restarts."""

    def __init__(self, root: Path, name: str, names: list[str]) -> None:
        self.name = name
        self.directory = root / name
        self.socket = self.directory / "client:0"
        self._cluster = ",".join(f"{peer}=unix://{peer}:0" for peer in names)
        self._process: subprocess.Popen[bytes] | None = None
        self.directory.mkdir()
        for peer in names:
            if peer != name:
                (self.directory / f"{peer}:0").symlink_to(root / peer / f"{peer}:0")

    @property
    def wal_dir(self) -> Path:
        """The write-ahead log directory."""
        return self.directory / "data/member/wal"

    def start(self, *options: str) -> None:
        url = f"unix://{self.name}:0"
        for stale_socket in (self.socket, self.directory / f"{self.name}:0"):
            stale_socket.unlink(missing_ok=True)  # left behind if etcd was killed
        with (self.directory / "log").open("ab") as output:
            self._process = subprocess.Popen(
                [
                    *("etcd", "--name", self.name, "--data-dir", "data"),
                    *("--listen-client-urls", "unix://client:0"),
                    *("--advertise-client-urls", "unix://client:0"),
                    *("--listen-peer-urls", url, "--initial-advertise-peer-urls", url),
                    *("--initial-cluster", self._cluster, "--initial-cluster-state", "new"),
                    *("--heartbeat-interval", "100", "--election-timeout", "1000"),
                    *("--max-txn-ops", "1024", "--max-request-bytes", str(8 << 20)),
                    "--strict-reconfig-check=false",
                    *("--logger", "zap", "--log-level", "error"),
                    *options,
                ],
                cwd=self.directory,
                stdout=output,
                stderr=output,
            )

    def signal(self, number: signal.Signals) -> None:
        assert self._process is not None
        os.kill(self._process.pid, number)

    def freeze(self) -> None:
        assert self._process is not None
        freeze(self._process.pid)

    def kill(self) -> None:
        if self._process is not None:
            self._process.kill()
            self._process.wait()
            self._process = None


class Quorum:
    """A running etcd cluster. Call `wait_ready` before using it."""

    def __init__(self, root: Path, size: int) -> None:
        names = [f"m{number}" for number in range(size)]
        self.members = [Member(root, name, names) for name in names]
        for member in self.members:
            member.start()

    async def wait_ready(self) -> None:
        for member in self.members:
            client = EtcdClient(member.socket)
            await client.status(30)
            async with asyncio.timeout(60):  # a busy machine may need several elections
                while not await _is_available(client):  # noqa: ASYNC110  no event to wait for
                    await asyncio.sleep(0.1)
            await client.close()

    def kill(self) -> None:
        for member in self.members:
            member.kill()


async def _is_available(client: EtcdClient) -> bool:
    with contextlib.suppress(UnavailableError):
        await client.get(b"any")
        return True
    return False
