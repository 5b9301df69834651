"""Warnings about conditions that an operator should fix before they cause an outage.

Failing services are not included, because service listings already show them.
"""

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Final

from swarmd import api
from swarmd.api import nodes
from swarmd.api.protos.artifacts_pb2 import UploadStatus
from swarmd.api.protos.condition_pb2 import Warning as WarningMessage
from swarmd.rules.display.words import counted
from swarmd.rules.lifecycle.node_loss import RESUME_COMMAND
from swarmd.rules.releases import upload_copies
from swarmd.store.faults import Fault
from workers.manager.reports.condition.abandoned_rolls import UnfinishedRoll

LAG_SECONDS: Final = 5.0
"""The replication lag that triggers a warning. A few milliseconds is normal."""
OVERDUE_FRACTION: Final = 0.9
"""Nodes renew within 80% of the validity period, so renewal is failing by this point."""
BACKUP_SECONDS: Final = 7 * 86400.0
ROOT_SECONDS: Final = 180 * 86400.0
_MAX_LISTED: Final = 3


@dataclass(frozen=True, slots=True)
class Validity:
    """The validity period of a certificate."""

    not_before: float
    not_after: float

    def is_overdue(self, now: float) -> bool:
        return now > self.not_before + OVERDUE_FRACTION * (self.not_after - self.not_before)


@dataclass(frozen=True, slots=True)
class ClusterState:
    """The input for the warnings. Nodes are identified by hostname."""

    created: float
    """The creation time of the cluster."""
    last_backup: float | None
    root: Validity | None
    lags: Mapping[str, float] = field(default_factory=dict)
    certificates: Mapping[str, Validity] = field(default_factory=dict)
    pause: str = ""
    """The description of the rescheduling pause, if there is one."""
    faults: Sequence[Fault] = ()
    uploads_at_risk: Sequence[UploadStatus] = ()
    roll: UnfinishedRoll | None = None
    absent_managers: Sequence[str] = ()


def build_warnings(state: ClusterState, now: float) -> Sequence[WarningMessage]:
    """Return the current warnings, most urgent first."""
    warnings = [
        WarningMessage(sentence=message, command=command)
        for message, command in _iter_warnings(state, now)
    ]
    if state.roll and state.roll.abandoned_at <= now:
        roll = WarningMessage(
            sentence=f"{state.roll.description}; to finish it, repeat its command",
            command=state.roll.command,
            is_problem=state.roll.holds_node,
        )
        warnings.insert(0, roll)
    for name in state.absent_managers:
        sentence = f"manager {name} is unreachable; to find the cause, run on that host"
        absent = WarningMessage(sentence=sentence, command="swarmd status", is_problem=True)
        warnings.insert(0, absent)
    return warnings


def _iter_warnings(state: ClusterState, now: float) -> Iterator[tuple[str, str]]:
    if state.pause:
        yield state.pause, RESUME_COMMAND
    yield from _fault_warnings(state.faults)
    overdue = {
        name: validity.not_after
        for name, validity in state.certificates.items()
        if validity.is_overdue(now)
    }
    for name in sorted(overdue, key=lambda name: overdue[name])[:_MAX_LISTED]:
        yield _certificate_warning(name, overdue[name] - now)
    if len(overdue) > _MAX_LISTED:
        more = counted(len(overdue) - _MAX_LISTED, "more certificate")
        yield f"{more} not renewed in time", "swarmctl node ls"
    for name, seconds in state.lags.items():
        if seconds >= LAG_SECONDS:
            message = f"manager {name} is {seconds:.0f} s behind the leader; check on that host"
            yield message, "swarmd status"
    yield from _upload_warnings(state.uploads_at_risk)
    if state.root is not None and now < state.root.not_before:
        yield "the root CA certificate is not valid yet: check the leader's clock", "swarmd doctor"
    if state.root is not None and state.root.not_after - now < ROOT_SECONDS:
        yield (
            f"the root CA certificate {_format_expiry(state.root.not_after - now)}",
            "swarmctl ca rotate",
        )
    since = state.created if state.last_backup is None else state.last_backup
    if now - since > BACKUP_SECONDS:
        days = int((now - since) // 86400)
        never = "there is no backup of this cluster"
        last = f"the last backup is {days} days old"
        yield never if state.last_backup is None else last, "swarmctl backup cluster.backup"


def _fault_warnings(faults: Sequence[Fault]) -> Iterator[tuple[str, str]]:
    distinct = list({fault.object_id or fault.component: fault for fault in faults}.values())
    for fault in distinct[:_MAX_LISTED]:
        problem = f"the leader's {fault.component} component failed"
        if fault.kind is not None:
            problem = f"the leader cannot process {fault.kind.name} {fault.object_id} and skips it"
        reason = "".join(char if char.isprintable() else " " for char in fault.reason)
        yield f"{problem} ({reason}); see the log on that host", "swarmd logs"
    if len(distinct) > _MAX_LISTED:
        more = counted(len(distinct) - _MAX_LISTED, "more object")
        yield f"{more} cannot be processed", "swarmd logs"


def _upload_warnings(uploads: Sequence[UploadStatus]) -> Iterator[tuple[str, str]]:
    """Yield one warning, for the upload with the fewest copies. Most share the same cause."""
    if not uploads:
        return
    worst = min(uploads, key=lambda upload: len(upload_copies.holders(upload)))
    copies = f"{len(upload_copies.holders(worst))} of {counted(len(worst.copies), 'manager')}"
    problems = upload_copies.describe_problems(worst)
    message = f"{upload_copies.title(worst)} is on {copies} ({problems})"
    if len(uploads) > 1:
        message += f", and copies of {counted(len(uploads) - 1, 'other upload')} are missing"
    yield "".join(char if char.isprintable() else " " for char in message), "swarmctl upload ls"


def _certificate_warning(name: str, remaining: float) -> tuple[str, str]:
    if remaining <= 0:
        return (
            f"the certificate of {name} {_format_expiry(remaining)}: rejoin from that host",
            "swarmd start --join-addr MANAGER --join-token-file FILE",
        )
    message = f"the certificate of {name} {_format_expiry(remaining)} and was not renewed in time"
    return message, f"swarmctl node inspect {name}"


def _format_expiry(remaining: float) -> str:
    if remaining <= 0:
        return "has expired"
    days, hours = int(remaining // 86400), int(remaining // 3600)
    return f"expires in {counted(days, 'day') if days > 1 else counted(hours, 'hour')}"


def is_absent_manager(node: api.Node) -> bool:
    """Return whether a node's agent is ready, but its manager is not part of the quorum."""
    status = node.manager_status
    is_member = nodes.is_manager(node) and node.spec.desired_role == api.NodeRole.MANAGER
    is_unreachable = status.reachability == api.RaftMemberStatus.UNREACHABLE and bool(status.addr)
    return is_member and is_unreachable and nodes.is_ready(node)
