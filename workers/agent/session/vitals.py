"""Collect the host load and certificate validity period that are sent with heartbeats."""

from collections.abc import Callable, Sequence

import psutil

from swarmd.rules.scheduling import vitals
from swarmd.security.certificates import NodeCertificates


class VitalsSampler:
    """A sampler that reads two small /proc files. CPU usage is averaged since the last sample."""

    def __init__(self, certificates: Callable[[], NodeCertificates]) -> None:
        self._certificates = certificates
        psutil.cpu_percent()

    def sample(self) -> Sequence[tuple[str, str]]:
        """Return the metadata for a heartbeat, or nothing if the statistics are unavailable."""
        certificates = self._certificates()
        try:
            memory, percent = psutil.virtual_memory(), round(psutil.cpu_percent())
        except (OSError, psutil.Error):
            return ()
        used = memory.total - memory.available
        validity = int(certificates.not_before.timestamp()), int(certificates.not_after.timestamp())
        return (vitals.to_metadata(vitals.Vitals(min(percent, 100), used, *validity)),)
