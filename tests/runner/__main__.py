"""Run the stages of a mode of deploy/test side by side, and print one summary."""

import itertools
import os
import signal
import sys
import tempfile
import time
from collections.abc import Iterable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from tests.runner import plans, summary
from tests.runner.reference import Reference
from tests.runner.selection import SELECTION
from tests.runner.stage import Stage
from tests.support.versions import build_cache


class Runner:
    """Runs stages until it is interrupted. Only the output of a failed stage is shown."""

    def __init__(self, directory: Path) -> None:
        self.stages: list[Stage] = []
        self._directory = directory
        self._is_interrupted = False

    @property
    def has_failed(self) -> bool:
        return any(stage.status != 0 for stage in self.stages)

    def run(self, steps: Iterable[plans.Plan]) -> None:
        for plan in steps:
            self._run_plan(plan)
            if plan.is_gate and self.has_failed:
                _show("==> stopping: the other stages run once lint, types and unit tests pass")
                return

    def _run_plan(self, plan: plans.Plan) -> None:
        """Run each lane in order. Finished lanes and spare cores share the other stages."""
        self.stages += [*itertools.chain(*plan.lanes), *plan.shared]
        shared = iter(plan.shared)
        spare: list[Sequence[Stage]] = [()] * max(1, len(os.sched_getaffinity(0)) - 1)
        lanes = [itertools.chain(lane, shared) for lane in (*plan.lanes, *spare)]
        with ThreadPoolExecutor(len(lanes)) as pool:
            list(pool.map(self._run_lane, lanes))

    def interrupt(self, *_: object) -> None:
        self._is_interrupted = True
        for stage in self.stages:
            stage.interrupt()

    def _run_lane(self, stages: Iterable[Stage]) -> None:
        for stage in stages:
            if self._is_interrupted:
                return
            _show(f"==> {stage.name}: started")
            stage.run(self._directory / stage.name)
            result = f"failed\n{stage.output}" if stage.status else "ok"
            _show(f"==> {stage.name}: {result}")


def _show(text: str) -> None:
    sys.stdout.write(f"{text}\n")
    sys.stdout.flush()


def _plans(mode: str, jobs: str, suites: Iterable[str], runner: Runner) -> Iterator[plans.Plan]:
    if mode == "default":
        yield from plans.default(jobs)
        _show("==> these are the main tests; CONTRIBUTING.md lists the others")
    elif mode != "suite":
        yield from plans.ci(jobs, runner.stages)
    for name in SELECTION.suites if mode == "all" else dict.fromkeys(suites):
        yield plans.suite(name, jobs)


def main(mode: str, jobs: str, install_wall: str, *suites: str) -> int:
    SELECTION.exit_if_invalid()
    start = time.monotonic() - float(install_wall)
    # This process replaced the shell, and inherited the CPU time of its children.
    times = {"wall_seconds": float(install_wall), "cpu_seconds": sum(os.times()[:4])}
    # TMPDIR may be private.
    with tempfile.TemporaryDirectory(dir="/var/tmp") as directory, Reference() as reference:
        Path(directory).chmod(0o711)
        (cache := Path(directory, "builds")).mkdir()
        os.environ[build_cache.VARIABLE] = str(cache)
        runner = Runner(Path(directory))
        runner.stages.append(Stage("setup", (), status=0, **times))
        for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
            signal.signal(number, runner.interrupt)
        runner.run(_plans(mode, jobs, suites, runner))
    lines = [""]
    if mode != "default":
        lines += summary.describe_times(runner.stages, time.monotonic() - start, reference.seconds)
    _show("\n".join([*lines, *summary.describe_results(runner.stages)]))
    return int(runner.has_failed)


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]))
