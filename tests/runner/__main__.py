"""Run the stages of a mode of deploy/test side by side, and print one summary."""

import itertools
import os
import signal
import sys
import tempfile
import time
from collections.abc import Iterable, Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from tests.runner import plans, selection, summary
from tests.runner.stage import Stage


class Runner:
    """Runs stages until it is interrupted. Only the output of a failed stage is shown."""

    def __init__(self, directory: Path) -> None:
        self.stages: list[Stage] = []
        self._directory = directory
        self._is_interrupted = False

    def run(self, plan: plans.Plan) -> None:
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


def main(mode: str, jobs: str, install_wall: str) -> int:
    if stale := selection.find_stale(itertools.chain(*selection.LISTS.values())):
        sys.exit(f"tests/runner/selection.toml has stale or ambiguous entries: {', '.join(stale)}")
    start = time.monotonic() - float(install_wall)
    # This process replaced the shell, and inherited the CPU time of its children.
    times = {"wall_seconds": float(install_wall), "cpu_seconds": sum(os.times()[:4])}
    with tempfile.TemporaryDirectory(dir="/var/tmp") as directory:  # TMPDIR may be private
        Path(directory).chmod(0o711)
        runner = Runner(Path(directory))
        runner.stages.append(Stage("installation", (), status=0, **times))
        for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
            signal.signal(number, runner.interrupt)
        if mode == "default":
            runner.run(plans.default(jobs))
            _show("==> these are the main tests; for the others, run: sudo deploy/test --all")
        else:
            runner.run(plans.complete(jobs, is_ci=mode == "ci"))
            runner.run(plans.as_root(jobs, runner.stages))
    _show("\n".join(["", *summary.summarize(runner.stages, time.monotonic() - start)]))
    return int(any(stage.status != 0 for stage in runner.stages))


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]))
