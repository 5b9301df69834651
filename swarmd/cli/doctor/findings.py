"""The result of a check."""

from dataclasses import dataclass
from enum import StrEnum


class Severity(StrEnum):
    """How a finding affects the node."""

    OK = "ok"
    SKIPPED = "skipped"
    WARNING = "warning"
    """The node runs, but a feature is unavailable or a failure is likely."""
    ERROR = "error"
    """The node cannot start or cannot take part in its cluster."""


@dataclass(frozen=True, slots=True)
class Finding:
    """One observation about the host. Warnings and errors include a fix."""

    severity: Severity
    message: str
    fix: str = ""


def ok(message: str) -> Finding:
    return Finding(Severity.OK, message)


def skipped(message: str) -> Finding:
    return Finding(Severity.SKIPPED, message)


def warning(message: str, fix: str) -> Finding:
    return Finding(Severity.WARNING, message, fix)


def error(message: str, fix: str) -> Finding:
    return Finding(Severity.ERROR, message, fix)
