"""The last release and this one print the same logs, with either version of the client."""

import itertools
import subprocess
import sys

import pytest

from tests.support.nodes.cluster import wait
from tests.support.paths import ROOT
from tests.support.versions.releases import (
    LAST_RELEASE,
    UpgradableNode,
    check_out,
    install_release,
    switch_release,
)

pytestmark = pytest.mark.timeout(400)
REPLICAS, RUNS = 3, 3
# Each run writes seeded binary lines, some long or in two writes. All but the last one crash.
PROGRAM = f"""
import os, random, sys, time
from pathlib import Path
directory, slot = Path(sys.argv[1]), os.environ["SLOT"]
number = len(list(directory.glob(slot + "-*")))
rng = random.Random(f"{{slot}} {{number}}")
for _ in range(300):
    size = rng.choices([0, 30, 300, 10_000], [5, 70, 24, 1])[0]
    line, stream = rng.randbytes(size).replace(b"\\n", b" ") + b"\\n", rng.choice([1, 1, 2])
    line = line if size < 1000 else line.hex().encode() + b"\\n"  # JSON split characters in 0.8.0
    cut = rng.choice([0, 0, 0, size // 2])
    for part in (line[:cut], line[cut:]):
        os.write(stream, part)
        time.sleep(rng.choice([0, 0, 0, 0.002]))
if number < {RUNS - 1}:
    os.write(1, b"unfinished")
(directory / f"{{slot}}-{{number}}").touch()
sys.exit(1) if number < {RUNS - 1} else time.sleep(1000)
"""
COMMANDS = [
    "service logs web",
    "service logs --timestamps --tail 150 --no-resolve web",
    "logs --format json web",
    "logs --format json --tail 450 web",
    "logs --stream stdout web",
    "logs --stream stdout --raw --tail 1 web.2",
]


def test_random_output_is_printed_as_before(tmp_path):
    (program := tmp_path / "program.py").write_text(PROGRAM)
    with UpgradableNode() as node:
        old = install_release(check_out(LAST_RELEASE, node.root / "src"), node.root / "old")
        new = install_release(ROOT, node.root / "new")

        def logs(client, command):
            argv = [client / "bin/swarmctl", f"--socket={node.socket}", *command.split()]
            result = subprocess.run(argv, capture_output=True, check=True, cwd=tmp_path)
            return [*result.stdout.split(b"\n"), b"stderr:", *result.stderr.split(b"\n")]

        node.use(old)
        node.start()
        assert "" == node.ctl("cluster", "update", "--taskhistory=2").stderr  # for the archive
        flags = ["--detach", "--name=web", f"--replicas={REPLICAS}", "--env=SLOT={{.Task.Slot}}"]
        flags += ["--restart-delay=10ms", "--log-opt=max-size=30k", "--log-opt=max-file=3"]
        command = ["host", sys.executable, "-S", str(program), str(tmp_path)]
        assert "" == node.ctl("service", "create", *flags, *command).stderr
        wait(lambda: len(list(tmp_path.glob("?-?"))) == REPLICAS * RUNS, "the last runs")
        node.settled()
        expected = {command: logs(old, command) for command in COMMANDS}
        assert len(expected["service logs web"]) > 100 * REPLICAS * RUNS
        for command in COMMANDS:
            assert expected[command] == logs(new, command), command
        switch_release(node, new)
        for client, command in itertools.product((old, new), COMMANDS):
            assert expected[command] == logs(client, command), (client.name, command)
