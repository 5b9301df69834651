"""A stack with a migration, and commands that deploy it."""

import json
import subprocess
import sys

from tests.support.nodes.cluster import ROOT

QUICK = {"monitor": "100ms"}


def ctl(node, command, status=0):
    result = node.ctl(*command.split())
    assert status == result.returncode, result.stdout + result.stderr
    return result


def write_release(directory, version, migration="true", **fields):
    """Write a stack whose web service logs its version. Return the deploy command."""
    common = {"image": "host", "working_dir": str(directory), "environment": {"V": str(version)}}
    services = {
        "migrate": {
            "command": ["sh", "-c", migration],
            "deploy": {"mode": "replicated-job", "restart_policy": {"condition": "none"}},
        },
        "web": {
            "command": ["sh", "-c", "echo $$V >> served; exec sleep 1000"],
            "depends_on": {"migrate": {"condition": "service_completed_successfully"}},
            "deploy": {"update_config": QUICK, "rollback_config": QUICK},
        },
    }
    file = directory / f"{version}.json"
    file.write_text(
        json.dumps({"services": {key: common | item | fields for key, item in services.items()}})
    )
    return f"stack deploy -c {file}"


def until_released(then):
    return f"touch started; until test -e released; do sleep 0.05; done; {then}"


def served(directory):
    return (directory / "served").read_text().split()


def spawn(node, command):
    return subprocess.Popen(
        [sys.executable, "-m", "swarmd.ctl", *command.split()],
        env=node.environment,
        cwd=ROOT,
        stdout=subprocess.DEVNULL,
        stderr=subprocess.PIPE,
        text=True,
    )
