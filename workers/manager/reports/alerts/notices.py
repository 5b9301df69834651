"""The documented fields of an alert, from which every format is built."""

from dataclasses import dataclass
from typing import Final

from swarmd.api import times
from swarmd.api.protos.alerts_pb2 import Alert
from swarmd.store import ReadTx, get_cluster
from workers.manager.reports.alerts.text import format_time, sanitize, single_line

_LATE_SECONDS: Final = 10.0


@dataclass(frozen=True, slots=True, kw_only=True)
class Notice:
    """An alert whose text can leave the cluster. Those before `topic` are released fields."""

    version: int = 1
    id: str
    event: str
    status: str
    severity: str
    time: str
    text: str
    count: int
    cluster_id: str
    service: str
    service_id: str
    node: str
    node_id: str
    topic: str
    """The ID of the topic. It is empty for a test, and can be for a stored alert."""
    replaced_severity: str = ""

    @property
    def is_resolved(self) -> bool:
        return self.status == "resolved"


def of(tx: ReadTx, alert: Alert, topic: str = "", now: float = 0.0) -> Notice:
    """Return the notice for an alert. If it is late at `now`, its text begins with its time."""
    at = alert.at.seconds if times.is_valid(alert.at) else 0
    is_late = now - at > _LATE_SECONDS and alert.event != "service.exited"  # That has its time.
    when = f"at {format_time(at)}, " if is_late else ""
    cluster = get_cluster(tx)
    repeats = f" ({alert.count} times)" if alert.count > 1 else ""
    return Notice(
        id=single_line(alert.id),
        event=single_line(alert.event),
        status="resolved" if alert.resolved else "firing",
        severity=single_line(alert.severity),
        time=format_time(at),
        text=single_line(when + sanitize(alert.message) + repeats),
        count=alert.count,
        cluster_id=single_line(cluster.id if cluster else ""),
        service=single_line(alert.service_name),
        service_id=single_line(alert.service_id),
        node=single_line(alert.node_name),
        node_id=single_line(alert.node_id),
        topic=topic,
        replaced_severity=single_line(alert.replaced_severity),
    )
