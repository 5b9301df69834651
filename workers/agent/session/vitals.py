"""What the heartbeats say: this host's load since the last one, and its certificate's dates."""

from collections.abc import Callable, Sequence

import psutil

from swarmd.api import vitals
from swarmd.security.certificates import NodeCertificates


class VitalsSampler:
    """Two short reads of /proc each time; psutil counts CPU time since the call before."""

    def __init__(self, certificates: Callable[[], NodeCertificates]) -> None:
        self._certificates = certificates
        psutil.cpu_percent()

    def sample(self) -> Sequence[tuple[str, str]]:
        """The metadata of the next heartbeat; none on a host that does not tell."""
        shown = self._certificates()
        try:
            memory, percent = psutil.virtual_memory(), round(psutil.cpu_percent())
        except (OSError, psutil.Error):
            return ()
        used = memory.total - memory.available
        life = int(shown.not_before.timestamp()), int(shown.not_after.timestamp())
        return (vitals.to_metadata(vitals.Vitals(min(percent, 100), used, *life)),)
