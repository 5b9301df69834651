"""Run the CSI driver from tests/fakes/csi_driver.py as a separate process for real nodes.

    with CsiPlugin(path) as plugin, RealNode(plugin.option) as node: ...

`path` must be short enough for a Unix socket. Plugins with the same `root` share their volumes.
"""

import subprocess
import sys
from pathlib import Path
from typing import Any, Self

from tests.fakes import csi_driver
from tests.support.nodes.cluster import wait
from tests.support.paths import ROOT


class CsiPlugin:
    """The `dirs` plugin. It stores its state on disk, so it can be killed and restarted."""

    def __init__(self, path: Path, node_id: str = "here", root: Path | None = None) -> None:
        self.root = root or path / "storage"
        self.socket = path / f"{node_id}.sock"
        self._node_id = node_id
        self._process: subprocess.Popen[bytes] | None = None

    def __enter__(self) -> Self:
        self.start()
        return self

    def __exit__(self, *_: object) -> None:
        self.kill()

    @property
    def option(self) -> str:
        """The `swarmd run` option that registers this plugin."""
        return f"--csi-plugin=dirs={self.socket}"

    @property
    def is_running(self) -> bool:
        return self._process is not None

    def start(self) -> None:
        self.root.mkdir(parents=True, exist_ok=True)
        self.socket.unlink(missing_ok=True)
        argv = [sys.executable, "-m", "tests.fakes.csi_driver"]
        argv += [str(self.root), str(self.socket), self._node_id]
        self._process = subprocess.Popen(argv, cwd=ROOT, stdout=subprocess.DEVNULL)
        wait(self.socket.exists, "the plugin")

    def kill(self) -> None:
        if self._process is not None:
            self._process.kill()
            self._process.wait(10)
        self._process = None

    def configure(self, **faults: dict[str, Any]) -> None:
        csi_driver.set_faults(self.root, faults)

    @property
    def calls(self) -> list[str]:
        return csi_driver.calls(self.root)

    def attached_nodes(self, name: str) -> list[str] | None:
        """Return the nodes that the volume is attached to, or None if it does not exist."""
        volume = csi_driver.volumes(self.root).get(f"vol-{name}")
        return None if volume is None else list(volume["nodes"])

    def file(self, name: str, file: str) -> Path:
        """Return the path of a file in the volume's backing storage."""
        return self.root / "volumes" / f"vol-{name}" / file
