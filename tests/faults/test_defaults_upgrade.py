"""The defaults of stacks that 0.8.0 or this version created, when the other one deploys them."""

import json
import os
import subprocess

import psutil
import pytest

from swarmd import api
from tests.support.nodes.shell import Shell
from tests.support.paths import ROOT
from tests.support.versions.releases import (
    RELEASES,
    UpgradableNode,
    check_out,
    install_release,
    switch_release,
)

COMPOSE = """
services:
  migrate:
    image: host
    command: echo migrated
    deploy: {mode: replicated-job}
  web:
    image: host
    command: sleep ${TIME:-1d}
    depends_on: {migrate: {condition: service_completed_successfully}}
    deploy: {update_config: {monitor: 100ms}}
    x-swarmd: {artifact: ./app}
  report:
    image: host
    command: echo report
    deploy: {mode: replicated-job}
    x-swarmd: {schedule: 0 3 1 1 *}
"""


@pytest.fixture(scope="module")
def old(tmp_path_factory):
    directory = tmp_path_factory.mktemp("old")
    return install_release(check_out(RELEASES["0.8.0"], directory / "source"), directory / "venv")


@pytest.fixture
def shell(tmp_path):
    if os.getuid():
        pytest.skip("requires root")
    (tmp_path / "shop/app").mkdir(parents=True)
    (tmp_path / "shop/app/code").touch()
    (tmp_path / "shop/compose.yml").write_text(COMPOSE)
    with UpgradableNode("--engine-addr=supervisor://") as node:
        node.root.chmod(0o755)
        yield Shell(node, tmp_path / "shop")


def run_old(old, shell, line, **variables):
    state_dir = {"SWARMD_STATE_DIR": str(shell.node.state_dir)}
    environment = shell.node.environment | state_dir | variables
    command = [old / "bin/swarmd", *line.split()]
    subprocess.run(command, cwd=shell.directory, env=environment, check=True)


def specs(node):
    services = node.call("ListServices", api.ListServicesRequest()).services
    return sorted((service.spec for service in services), key=lambda spec: spec.annotations.name)


def task_ids(node):
    return {task.id for task in node.tasks()}


def web(node):
    (pid,) = node.settled().values()
    return psutil.Process(pid)


@pytest.mark.timeout(240)
def test_stack_of_0_8_0_keeps_its_defaults(old, shell, tmp_path):
    node = shell.node
    node.use(old)
    node.start()
    run_old(old, shell, "deploy", SUDO_USER="games")
    before = specs(node), task_ids(node)

    switch_release(node, install_release(ROOT, tmp_path / "new"))
    shell.run("deploy", SUDO_USER="games")
    assert (specs(node), task_ids(node)) == before

    shell.run("deploy", SUDO_USER="games", TIME="2d")
    assert (web(node).username(), web(node).environ()["PYTHONUNBUFFERED"]) == ("root", "1")
    assert specs(node)[:2] == before[0][:2], "the jobs have changed"
    findings = json.loads(shell.run("doctor --json", None))
    assert {
        "add `user: NAME` to migrate, report, web, and deploy",
        "add `x-swarmd: {artifact_read_only: true}` to web, and deploy",
    } <= {finding["fix"] for finding in findings if finding["check"] == "stacks"}


@pytest.mark.timeout(240)
def test_client_of_0_8_0_does_not_drop_kept_defaults(old, shell, tmp_path):
    node = shell.node
    node.use(install_release(ROOT, tmp_path / "new"))
    node.start()
    shell.run("deploy", SUDO_USER="games")
    before, tasks = specs(node), task_ids(node)

    run_old(old, shell, "deploy")
    assert (specs(node), task_ids(node)) == (before, tasks)

    run_old(old, shell, "deploy", TIME="2d")
    assert (web(node).username(), web(node).cmdline()[-1]) == ("games", "2d")
    assert [spec.annotations for spec in specs(node)] == [spec.annotations for spec in before]
