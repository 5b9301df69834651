"""`swarmd deploy` and the real `docker compose config` read generated projects alike."""

import json
import os
import posixpath
import subprocess
import sys
from dataclasses import replace
from pathlib import Path

import pytest

from swarmd.api import times
from swarmd.ctl.compose.project import load_documents
from swarmd.ctl.compose.stack import build_stack
from swarmd.ctl.stacks.sources import Sources
from swarmd.rules.settings import options
from swarmd.rules.templates import expand
from tests.interop.compose_parity.projects import Generator

SEEDS = range(400)
CONDITIONS = {
    "service_started": "started",
    "service_healthy": "healthy",
    "service_completed_successfully": "completed",
}


@pytest.fixture(scope="module")
def program():
    """Return the version that deploy/test installs. Those of Debian lack `format: raw`."""
    if not (path := Path(sys.prefix, "bin/docker-compose")).exists():
        pytest.skip("Docker Compose is not installed: run deploy/test --suite compose")
    return path


def undouble(value):
    """Undo the escaping with which Compose prints a `$`."""
    return json.loads(json.dumps(value).replace("$$", "$"))


def read_with_compose(program, project):
    files = [f"--file={name}" for name in project.files]
    command = [program, "--project-name=st", *files, "config", "--format=json"]
    result = subprocess.run(command, env=project.environment, capture_output=True, check=False)
    assert result.returncode == 0, result.stderr.decode()
    config = undouble(json.loads(result.stdout))
    return {name: of_service(service, config) for name, service in config["services"].items()}


def of_service(service, config):
    check = service.get("healthcheck", {})
    check = {"test": ["NONE"]} if check.get("disable") else check
    return {
        "entrypoint": service.get("entrypoint") or [],
        "command": service.get("command") or [],
        "variables": service.get("environment", {}),
        "check": (
            check.get("test", []),
            times.read_duration(check.get("interval", "0s")),
            check.get("retries", 0),
        ),
        "secrets": {
            secret_path(item["target"]): Path(
                config["secrets"][item["source"]]["file"]
            ).read_bytes()
            for item in service.get("secrets", ())
        },
        "dependencies": {
            name: (CONDITIONS[item["condition"]], item.get("restart", False))
            for name, item in service.get("depends_on", {}).items()
        },
        "aliases": set((service["networks"]["default"] or {}).get("aliases", ())),
        "mounts": {item["target"]: item["source"] for item in service.get("volumes", ())},
    }


def secret_path(target):
    return posixpath.join("/run/secrets", target)


def read_with_swarmd(project):
    sources = Sources(tuple(project.files), (".env",), as_compose=True)
    context = replace(sources.context(), network_drivers={"overlay"})
    loaded = load_documents(sources.documents(), context)
    loaded.require_variables(context)
    stack = build_stack("st", loaded, context)
    return {name.removeprefix("st_"): of_spec(name, stack) for name in stack.services}


def of_spec(name, stack):
    spec = stack.services[name]
    container, check = spec.task.container, spec.task.container.healthcheck
    entries = (entry.partition("=") for entry in container.env)
    return {
        "entrypoint": list(container.command),
        "command": list(container.args),
        "variables": {key: expand(text, {}) if sign else None for key, sign, text in entries},
        "check": (list(check.test), check.interval, check.retries),
        "secrets": {
            secret_path(item.file.name): stack.secrets[item.secret_name].data
            for item in container.secrets
        },
        "dependencies": {
            other.removeprefix("st_"): (str(condition), other in stack.restarted_with[name])
            for other, condition in options.of_service(spec).depends_on.items()
        },
        "aliases": set(spec.task.networks[0].aliases) - {name.removeprefix("st_")},
        "mounts": {item.target: item.source for item in container.mounts},
    }


@pytest.mark.parametrize("seed", SEEDS)
def test_generated_project(program, seed, tmp_path, monkeypatch):
    project = Generator(seed, tmp_path)
    monkeypatch.chdir(tmp_path)
    expected = read_with_compose(program, project)
    with monkeypatch.context() as patch:
        patch.setattr(os, "environ", project.environment)
        found = read_with_swarmd(project)
    assert found.keys() == expected.keys()
    for name, service in expected.items():
        for key, value in service.items():
            assert found[name][key] == value, f"{key} of {name} in {tmp_path}"
