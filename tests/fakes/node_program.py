"""The real parent process with fake subprocesses: python node_program.py OPTIONS_JSON

The options are state_dir, join_addr, limits, grace_seconds and log_level_file. `manager` and
`agent` list behaviours for tests/fakes/worker.py, and `module` names a module to run instead.
"""

import asyncio
import json
import sys
from dataclasses import replace
from pathlib import Path

from swarmd.config import NodeConfig
from swarmd.launcher import python_command
from swarmd.node.node import Dependencies
from swarmd.node.run import run_node
from swarmd.supervision.command import Command
from swarmd.supervision.worker_restarts import Limits

WORKER = str(Path(__file__).with_name("worker.py"))


def main() -> None:
    options = json.loads(sys.argv[1])
    config = NodeConfig(
        hostname="host",
        state_dir=Path(options["state_dir"]),
        join_addr=options.get("join_addr", ""),
        listen_engine_api=("none",),
    )

    def command(name: str) -> Command:
        argv: tuple[str, ...] = (sys.executable, WORKER, name, *options.get(name, ()))
        if "module" in options:
            argv = python_command(options["module"])
        return Command(argv, options.get("grace_seconds", 5.0))

    def reload() -> NodeConfig:
        return replace(config, log_level=Path(options["log_level_file"]).read_text().strip())

    dependencies = Dependencies(limits=Limits(**options.get("limits", {})), command=command)
    sys.exit(asyncio.run(run_node(config, reload, dependencies)))


if __name__ == "__main__":
    main()
