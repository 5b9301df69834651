"""Time the daily commands and the dashboard: python -m bench.commands.daily. Requires root and npm.

The usual node has a stack of 10 programs, 2 jobs and 2 secrets. It has had an extra release, during
which one job ran every second. The large node has ten times as many of each. PM2 runs the same
number of programs. A command is timed until it returns, and a request of the dashboard until the
first line of its response. Queries run twice, and the shorter time counts.
"""

import contextlib
import json
import os
import re
import subprocess
import tempfile
import time
import urllib.request
from collections import defaultdict
from collections.abc import Callable, Iterator, Mapping
from functools import partial
from pathlib import Path
from typing import Any, Final

import click
import yaml
from rich.console import Console
from rich.table import Table

from bench.harness.daemon import daemon
from bench.harness.pm2 import add_to_path
from bench.supervisord.managers import SLEEP, prepare_host

_SCALES: Final = {"usual": 1, "large": 10}
_SERVER: Final = "sh -c 'seq 100; exec python3 -m http.server $$PORT'"

# Each table maps a shell command to its equivalent in PM2.
_FIRST: Final = {"swarmd deploy --name shop": "pm2 start ecosystem.json"}
_QUERIES: Final = {
    "swarmd status": "pm2 ls",
    "swarmd status --json": "pm2 jlist",
    "swarmd status shop": "",
    "swarmd status app0": "pm2 describe app0",
    "swarmd logs app0": "pm2 logs --nostream app0",
    "swarmd explain shop": "",
    "swarmd explain app0": "",
    "swarmd explain job0": "",
    "swarmd exec app0 true": "",
    "swarmd deploy --dry-run": "",
    "swarmd deploy": "",
    "swarmctl ps": "",
    "swarmctl stack history shop": "",
    "swarmctl alert ls": "",
}
_CHANGES: Final = {
    "swarmd doctor || true": "",
    "swarmctl stats": "",
    "swarmctl backup --passphrase-file secret0 ../backup": "",
    "swarmd restore --dry-run --passphrase-file secret0 ../backup": "",
    "swarmd exec app0 wc -c <../dump": "",
    "swarmd exec --one-off app0 true": "",
    "RELEASE=next swarmd deploy": "",
    "swarmd rollback shop": "",
    "swarmd restart job0": "",
    "swarmd restart app1": "pm2 restart app1",
    "swarmd stop app1": "pm2 stop app1",
    "swarmd start app1": "pm2 start app1",
    f"swarmd start extra -- {SLEEP}": f"pm2 start --name extra '{SLEEP}'",
    "swarmd rm extra": "pm2 delete extra",
    "swarmd stop shop": "pm2 stop all",
    "swarmd start shop": "pm2 start all",
    "swarmd rm shop": "pm2 delete all",
}
_REQUESTS: Final = (
    "service/{app}",
    "service/{job}",
    "node/{node}",
    "usage/{app}",
    "logs/{app}",
    "roll-back/{app}",
    "roll-back-stack/shop?revision={revision}",
)

Results = Iterator[tuple[str, str, float]]
"""The case, the manager and the seconds."""


@click.command()
@click.option("--only", type=click.Choice(list(_SCALES)), help="Measure only this node.")
def main(only: str | None) -> None:
    """Time each case on both nodes."""
    add_to_path()
    prepare_host()
    sizes = [only] if only else list(_SCALES)
    rows: dict[str, dict[str, str]] = defaultdict(dict)
    for size in sizes:
        for case, manager, seconds in _measure(_SCALES[size]):
            rows[case][f"{manager}, {size}"] = f"{seconds:.2f}"
    columns = [f"{manager}, {size}" for manager in ("swarmd", "PM2") for size in sizes]
    table = Table(f"seconds at load {os.getloadavg()[0]:.1f}", *columns, box=None, pad_edge=False)
    for case, cells in rows.items():
        table.add_row(case, *(cells.get(column) for column in columns))
    Console(width=160).print(table)


def _measure(scale: int) -> Results:
    with contextlib.ExitStack() as stack:
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        (directory / "shop").mkdir()
        stack.enter_context(contextlib.chdir(directory / "shop"))
        _write_project(scale)
        node = stack.enter_context(daemon(SWARMD_NETWORKS="auto"))
        node.start()
        os.environ |= {"SWARMD_STATE_DIR": str(node.state_dir.root), "PM2_HOME": f"{directory}/pm2"}
        _run("pm2 ping")
        stack.callback(_run, "pm2 kill")
        yield from _time_commands(_FIRST, samples=1)
        for release in range(scale):
            _run(f"RELEASE={release} SCHEDULE='* * * * * *' swarmd deploy")
        _run("swarmd deploy")
        yield from _time_commands(_QUERIES, samples=2)
        yield from _time_dashboard(revision=scale + 1)
        yield from _time_commands(_CHANGES, samples=1)


def _time_commands(commands: Mapping[str, str], samples: int) -> Results:
    for command, peer in commands.items():
        yield command, "swarmd", _time(partial(_run, command), samples)
        if peer:
            yield command, "PM2", _time(partial(_run, peer), samples)


def _time_dashboard(revision: int) -> Results:
    begin = time.monotonic()
    link = _run("swarmctl ui --print").strip()
    with urllib.request.urlopen(link) as response:
        (token,) = re.findall(r'name="session" content="(.+?)"', response.read().decode())
    yield "swarmctl ui, and the page", "swarmd", time.monotonic() - begin

    def send(path: str, body: bytes | None = None) -> Any:
        headers = {"Authorization": f"Bearer {token}", "Content-Type": "application/json"}
        request = urllib.request.Request(f"{link.partition('?')[0]}{path}", body, headers)
        with urllib.request.urlopen(request) as response:
            if path.startswith("logs/"):
                response.readline()  # The first record has no lines.
            return json.loads(response.readline())

    begin = time.monotonic()
    snapshot = send("live")
    yield "GET /live", "swarmd", time.monotonic() - begin
    ids = {view["name"]: service_id for service_id, view in snapshot["service"].items()}
    values = {"app": ids["shop_app2"], "job": ids["shop_job0"], "node": min(snapshot["node"])}
    for path in _REQUESTS:
        request = partial(send, path.format(revision=revision, **values))
        yield f"GET /{path}", "swarmd", _time(request, samples=2)
    body = json.dumps({"id": ids["shop_app3"]}).encode()

    def act(action: str) -> None:
        state = send(action, body)
        while "operation" in state:
            state = send(f"operation/{state['operation']}?version={state['version']}")

    for action in ("restart", "stop", "start"):
        yield f"POST /{action}, until its outcome", "swarmd", _time(partial(act, action), samples=1)


def _time(action: Callable[[], object], samples: int) -> float:
    seconds = []
    for _ in range(samples):
        begin = time.monotonic()
        action()
        seconds.append(time.monotonic() - begin)
    return min(seconds)


def _write_project(scale: int) -> None:
    """Write a Git checkout with the files of both managers to the current directory."""
    script = f"seq 100; exec {SLEEP}"
    programs = [f"app{number}" for number in range(10 * scale)]
    secrets = [f"secret{number}" for number in range(2 * scale)]
    common = {"extends": {"file": "common.yml", "service": "base"}}
    services: dict[str, dict[str, Any]] = {}
    for number, name in enumerate(programs):
        options: dict[str, Any] = {"secret_env": {"TOKEN": secrets[number % len(secrets)]}}
        services[name] = {**common, "command": ["sh", "-c", script], "x-swarmd": options}
        if number % 5 == 0:
            services[name] |= {"command": _SERVER, "ports": [f"{8000 + number}:80"]}
            options["auto_port"] = True
    for number in range(2 * scale):
        schedule = "@yearly" if number else "${SCHEDULE:-@yearly}"
        job = {"deploy": {"mode": "replicated-job"}, "x-swarmd": {"schedule": schedule}}
        services[f"job{number}"] = {**common, "command": "seq 100", **job}
    services["app2"]["environment"] = {"RELEASE": "${RELEASE:-last}"}
    services["app2"]["deploy"] = {"update_config": {"monitor": "100ms"}}
    stack = {
        "name": "shop",
        "x-swarmd-defaults": {"artifact": "./app"},
        "services": services,
        "secrets": {name: {"file": name} for name in secrets},
    }
    shell = {"script": "/bin/sh", "interpreter": "none", "args": ["-c", script]}
    files = {
        "compose.yml": yaml.safe_dump(stack),
        "common.yml": "services: {base: {image: host, env_file: settings.env}}",
        "../dump": "INSERT INTO t VALUES (1);\n" * 400_000 * scale,
        "ecosystem.json": json.dumps({"apps": [{"name": name, **shell} for name in programs]}),
        "settings.env": "".join(f"SETTING{number}=value\n" for number in range(20)),
        **{name: f"the value of {name}\n" for name in secrets},
        **{f"app/module{number}.py": f"NUMBER = {number}\n" for number in range(20 * scale)},
    }
    Path("app").mkdir()
    for name, text in files.items():
        Path(name).write_text(text)
    _run("git init && git add . && git -c user.name=a -c user.email=a@example.com commit -m shop")


def _run(command: str) -> str:
    result = subprocess.run(
        command, shell=True, stdin=subprocess.DEVNULL, capture_output=True, text=True, check=False
    )
    if result.returncode:
        raise click.ClickException(f"`{command}` failed:\n{result.stdout}{result.stderr}")
    return result.stdout


if __name__ == "__main__":
    main()
