"""The delay of scheduled runs, beside an earlier version: python -m bench.schedules.

Each version has a node with the same jobs, which are due once a minute. The nodes take turns, 30
seconds apart, because a host's speed drifts. The jobs first run until their histories are full.
"""

import asyncio
import contextlib
import statistics
import tempfile
import time
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import click
import psutil

from bench.harness.daemon import Daemon, daemon
from bench.harness.figures import Figure, show
from swarmd import api
from swarmd.api import services
from swarmd.api.protos.control_pb2_grpc import ControlStub
from swarmd.rpc.channel import dial_control
from swarmd.rules import labels
from swarmd.rules.jobs import runs
from tests.support.paths import ROOT
from tests.support.versions.releases import LAST_RELEASE, check_out, install_release

_MINUTE = 60
_PROCESSES = ("manager", "agent")


@dataclass
class _Version:
    name: str
    node: Daemon
    second: int
    """The second of each minute at which its jobs are due."""

    def call(self, method: str, *requests: Any) -> list[Any]:
        async def send() -> list[Any]:
            async with await dial_control(self.node.socket) as channel:
                function = getattr(ControlStub(channel), method)
                return [await function(request) for request in requests]

        return asyncio.run(send())

    def jobs(self) -> list[api.Service]:
        return list(self.call("ListServices", api.ListServicesRequest())[0].services)

    def create_jobs(self, count: int) -> None:
        specs = (self._spec(f"job{number}") for number in range(count))
        self.call("CreateService", *(api.CreateServiceRequest(spec=spec) for spec in specs))

    def request_runs(self, number: int) -> None:
        self._update_jobs(api.ServiceSpec(task=api.TaskSpec(force_update=number)))

    def start_schedule(self) -> None:
        schedule = {labels.CRON: f"{self.second} * * * * *"}
        self._update_jobs(api.ServiceSpec(annotations=api.Annotations(labels=schedule)))

    def delays(self, since: float) -> list[float]:
        starts = map(float, (self.node.home / "starts").read_text().split())
        return [1000 * ((start - self.second) % _MINUTE) for start in starts if start >= since]

    def cpu_seconds(self, process: str) -> float:
        return sum(psutil.Process(self.node.child(process)["pid"]).cpu_times()[:2])

    def _spec(self, name: str) -> api.ServiceSpec:
        spec = api.ServiceSpec(annotations=api.Annotations(name=name))
        spec.annotations.labels[labels.CRON] = "@every 1000h"
        spec.replicated_job.max_concurrent = spec.replicated_job.total_completions = 1
        spec.task.restart.condition = api.RestartPolicy.NONE
        spec.task.container.image = "host"
        spec.task.container.command.extend(["sh", "-c", f"date +%s.%N >>{self.node.home}/starts"])
        return spec

    def _update_jobs(self, changes: api.ServiceSpec) -> None:
        requests = [
            api.UpdateServiceRequest(
                service_id=job.id, service_version=job.meta.version, spec=job.spec
            )
            for job in self.jobs()
        ]
        for request in requests:
            request.spec.MergeFrom(changes)
        self.call("UpdateService", *requests)


def _has_finished(job: api.Service, number: int) -> bool:
    is_active = job.update_status.state == api.UpdateStatus.UPDATING
    return services.job_iteration(job) >= number and not is_active


def measure(commit: str, jobs: int, minutes: int, earlier_runs: int) -> Iterator[Figure]:
    with contextlib.ExitStack() as stack:
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        sources = {commit: check_out(commit, directory / "source"), "this tree": ROOT}
        versions = []
        for second, (name, source) in zip((0, 30), sources.items(), strict=True):
            node = stack.enter_context(daemon())
            node.program = [str(install_release(source, directory / str(second)) / "bin/swarmd")]
            node.start()
            versions.append(_Version(name, node, second))
            versions[-1].create_jobs(jobs)
        for number in range(1, earlier_runs + 1):
            for version in versions:
                version.request_runs(number)
            while not all(_has_finished(job, number) for v in versions for job in v.jobs()):
                time.sleep(1)
        for version in versions:
            version.start_schedule()
        yield from _measure_minutes(versions, minutes)
        records = [job.runs for job in versions[-1].jobs()]
        yield Figure("entries of the longest record", max(len(r.entries) for r in records), "")
        yield Figure("size of the largest record", max(r.ByteSize() for r in records), "B")


def _measure_minutes(versions: list[_Version], minutes: int) -> Iterator[Figure]:
    time.sleep((-1 - time.time()) % 30)  # until just before either version's turn
    start = time.time()
    before = {(v.name, name): v.cpu_seconds(name) for v in versions for name in _PROCESSES}
    time.sleep(minutes * _MINUTE)
    for version in versions:
        delays = version.delays(start)
        yield Figure(f"{version.name}: runs", len(delays), "")
        yield Figure(f"{version.name}: median delay", statistics.median(delays), "ms")
        yield Figure(f"{version.name}: maximum delay", max(delays), "ms")
        for name in _PROCESSES:
            seconds = version.cpu_seconds(name) - before[version.name, name]
            yield Figure(f"{version.name}: CPU time of the {name}", seconds / minutes, "s/min")


@click.command()
@click.option("--json", "as_json", is_flag=True, help="Print JSON instead of a table.")
@click.option("--commit", default=LAST_RELEASE, show_default=True, help="The earlier version.")
@click.option("--jobs", default=200, show_default=True, help="Jobs on each node.")
@click.option("--minutes", default=5, show_default=True, help="Duration of the measurement.")
@click.option(
    "--earlier-runs",
    default=runs.MAX_ENTRIES,
    show_default=True,
    help="Runs of each job before the measurement.",
)
def main(as_json: bool, commit: str, jobs: int, minutes: int, earlier_runs: int) -> None:
    """Measure the time from a due time to the start of the job's process."""
    show(measure(commit, jobs, minutes, earlier_runs), as_json=as_json)


if __name__ == "__main__":
    main()
