"""What a roll does on each node."""

import hashlib
import json
import re
from dataclasses import dataclass
from functools import cached_property

from swarmd.ctl.servers.packages import Package


@dataclass(frozen=True)
class Job:
    """The arguments of `swarmctl node roll`."""

    command: str = ""
    package: Package | None = None
    reboot: bool = False
    before: str = ""
    after: str = ""
    timeout_seconds: float = 900.0
    may_lose_quorum: bool = False

    @cached_property
    def digest(self) -> str:
        """Identifies a rerun. The command itself is not stored, because it may contain a secret."""
        digest = hashlib.sha256(json.dumps([self.command, self.reboot]).encode())
        digest.update(self.package.content if self.package else b"")
        return digest.hexdigest()

    @property
    def version(self) -> str:
        """The version of swarmd that the job installs, if that is known in advance."""
        if self.package:
            return self.package.version
        match = re.search(r"\bswarmd[-_=]+(\d+\.\d+\.\d+)", self.command)
        return match[1] if match else ""

    @property
    def restarts_swarmd(self) -> bool:
        """Whether a restart is known in advance. Any other command can still upgrade swarmd."""
        restart = re.search(r"\b(swarmd +(restart|stop)|restart +swarmd)\b", self.command)
        return bool(self.reboot or self.version or restart)
