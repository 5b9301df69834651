"""The alerts that a server has sent, and the rules for them."""

import json
import time
from datetime import datetime
from typing import Final

from tests.sequences.model import ViolationError
from tests.sequences.server import Server

_FILE: Final = "alerts"
OUTAGE: Final = "node.outage"


def enable(server: Server) -> None:
    """Append each alert to a file, without grouping."""
    path = server.host.directory / _FILE
    server.succeed(f"swarmctl cluster update --alert-interval 1s --alert-command 'cat >>{path}'")


class Alerts:
    def __init__(self, server: Server) -> None:
        self._server = server
        self._expected: list[tuple[int, set[str]]] = []
        self._failed_jobs: list[tuple[int, set[str], str]] = []
        self._failed_at = 0.0
        self._checked = 0

    def read(self) -> list[dict]:
        path = self._server.host.directory / _FILE
        lines = path.read_text().split("\n")[:-1] if path.exists() else []
        return list(map(json.loads, lines))

    def expect_failures(self, known: int, jobs: set[str], *, has_migration_job: bool) -> None:
        """Expect an alert for each interrupted run, as soon as the node can send it."""
        for job in jobs:
            events = {"job.failed"}
            if job == "migrate" and not has_migration_job:  # Its rollback may come first.
                events = {"service.failed", "update.rolled-back"}
            self._failed_jobs.append((known, events, job))

    def check(self, known: int, subjects: set[str], *, is_planned: bool, can_send: bool) -> None:
        """Judge a step that began after `known` alerts. Its fault has hit the `subjects`."""
        if subjects and not any(map(self._server.may_loop, subjects - {OUTAGE})):
            self._expected.append((known, {*subjects, OUTAGE}))
        is_planned = is_planned and not (self._expected or self._failed_jobs)
        while can_send and self._expected:
            self._wait_for(*self._expected.pop())
        while can_send and self._failed_jobs:
            self._wait_for_job(*self._failed_jobs.pop())
        if not is_planned:
            self._failed_at = time.time()
        alerts = self.read()
        for alert in filter(self._is_false_alarm, alerts[self._checked :]):
            raise ViolationError(f"a planned operation caused an alarm\n{alert}")
        self._checked = len(alerts)

    def _wait_for(self, known: int, subjects: set[str]) -> None:
        def has_arrived() -> bool:
            firing = (alert for alert in self.read()[known:] if alert["status"] == "firing")
            return any({alert["event"], _program(alert)} & subjects for alert in firing)

        if not self._server.watch(self._server.timeout, has_arrived):
            raise ViolationError(f"a failure caused no alert\nexpected: {sorted(subjects)}")

    def _wait_for_job(self, known: int, events: set[str], job: str) -> None:
        def has_arrived() -> bool:
            alerts = self.read()[known:]
            return any(alert["event"] in events and _program(alert) == job for alert in alerts)

        if not self._server.watch(self._server.timeout, has_arrived):
            raise ViolationError(f"an interrupted run caused no alert\n{job}")

    def _is_false_alarm(self, alert: dict) -> bool:
        is_alarm = alert.get("severity") == "critical" or alert["event"] == OUTAGE
        is_new = datetime.fromisoformat(alert["time"]).timestamp() > self._failed_at
        is_loop = self._server.may_loop(_program(alert))
        return is_alarm and is_new and alert["status"] == "firing" and not is_loop


def _program(alert: dict) -> str:
    return alert["service"].removeprefix("shop_").removeprefix("books_").removeprefix("crm_")
