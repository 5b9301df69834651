"""Run plans on several hosts at once, and print the results as they come."""

import compileall
import contextlib
import shlex
import shutil
import subprocess
import sys
import tempfile
import textwrap
import threading
import time
import traceback
from collections import Counter, deque
from collections.abc import Iterable
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final

from tests.sequences import alerts, application
from tests.sequences.host import Host
from tests.sequences.model import ViolationError
from tests.sequences.plans import Plan
from tests.sequences.player import Player
from tests.sequences.server import Server
from tests.support.paths import ROOT
from tests.support.versions.releases import RELEASES, check_out, install_release

_WITHOUT_RECORDS: Final = {
    name
    for version, commit in RELEASES.items()
    if tuple(map(int, version.split("."))) < (0, 9)
    for name in (version, commit)
}


@dataclass
class Runner:
    nodes: int = 8
    release: str = ""
    """A version or commit to test instead of the working tree."""
    timeout: float = 150
    """The seconds for a command to end, and for the node to settle."""
    verbose: bool = False
    keeps_failed_hosts: bool = True
    _failures: list[str] = field(default_factory=list, init=False)
    _cancelled: threading.Event = field(default_factory=threading.Event, init=False)

    def run(self, plans: Iterable[Plan]) -> list[str]:
        """Return a report of each violation."""
        start = time.monotonic()
        with tempfile.TemporaryDirectory() as directory, ThreadPoolExecutor(self.nodes) as pool:
            self._installation = self._install(Path(directory))
            try:
                totals = sum(pool.map(self._run_plan, plans), Counter())
            finally:
                self._cancelled.set()
        _print(
            f"{len(self._failures)} violations in {totals['steps']} steps"
            f" ({totals['missed']} ended before their interruption);"
            f" {time.monotonic() - start:.0f} s, and {totals['cpu']:.0f} s of the hosts' CPU time"
        )
        return self._failures

    def _install(self, directory: Path) -> Path:
        directory.chmod(0o755)
        source = ROOT
        if self.release:
            source = check_out(RELEASES.get(self.release, self.release), directory / "source")
        for package in ("swarmd", "workers"):  # A node without root cannot cache its bytecode.
            compileall.compile_dir(source / package, quiet=1)
        return install_release(source, directory / "venv")

    def _run_plan(self, plan: Plan) -> Counter:
        cases, totals = deque(plan.cases), Counter()
        while cases:
            totals += self._run_host(plan, cases)
        return totals

    def _run_host(self, plan: Plan, cases: deque) -> Counter:
        """Take cases from the queue until one fails."""
        directory = Path(tempfile.mkdtemp(prefix="sequence-"))
        application.install(directory)
        host = Host(directory, self._installation, plan.disk, rootless=plan.rootless)
        server = Server(host, self.timeout, self._cancelled)
        player = Player(server, has_records=self.release not in _WITHOUT_RECORDS)
        with contextlib.ExitStack() as cleanup:
            cleanup.callback(shutil.rmtree, directory)
            host.boot()
            try:
                self._play(plan, cases, server, player)
                _print(f"{plan.name}: {len(player.steps)} steps are clean")
            except Exception as error:  # noqa: BLE001  a long run must survive a bug in the test
                self._report(plan, server, player, error)
                if self.keeps_failed_hosts:
                    cleanup.pop_all()
            finally:
                host.power_off()
        return Counter(steps=len(player.steps), missed=player.missed_moments, cpu=host.cpu_seconds)

    def _play(self, plan: Plan, cases: deque, server: Server, player: Player) -> None:
        while cases:
            case = cases.popleft()
            if not player.steps:
                server.succeed("swarmd start")
                alerts.enable(server)
            for step in case(player):
                start = time.monotonic()
                player.play(step)
                if self.verbose:
                    _print(f"{plan.name}: {step} ({time.monotonic() - start:.0f} s)")

    def _report(self, plan: Plan, server: Server, player: Player, error: Exception) -> None:
        if not isinstance(error, ViolationError):
            traceback.print_exception(error)
        host = server.host
        status = host.start("timeout 20 swarmd status")
        status.wait()
        (host.directory / "commands.log").write_text("\n\n".join(map(str, host.commands)))
        subprocess.run(
            ["cp", "-a", host.path("lib"), host.path("site"), host.directory], check=False
        )
        replay = ["python", "-m", "tests.sequences", "--replay", "; ".join(player.steps)]
        replay += ["--disk", plan.disk]
        if plan.rootless:
            replay.append("--rootless")
        if self.release:
            replay += ["--release", self.release]
        details = f"{error}\n{status}\nLogs: {host.directory}\nReplay: {shlex.join(replay)}"
        step = player.steps[-1] if player.steps else "the first start"
        report = f"FAILED {plan.name}, at '{step}': {textwrap.indent(details, '    ').lstrip()}"
        self._failures.append(report)
        _print(report)


def _print(text: str) -> None:
    sys.stdout.write(f"{text}\n")
    sys.stdout.flush()
