"""Follow the advice in the messages about starting, stopping and restoring a node."""

import re

import pytest

from tests.integration.advice.steps import create, ctl, swarmd, wait_replicas
from tests.support.manual.advice import follow
from tests.support.nodes.cluster import RealNode, wait


@pytest.fixture
def node():
    with RealNode("--engine-addr=supervisor://") as node:
        node.start()
        yield node


def test_stopped_node(node):
    create(node, "web")
    pids = node.task_processes()
    output = swarmd(node, "stop")
    error = node.ctl("service", "ls").stderr
    assert "stopped" in follow(node, error, "swarmd status", status=3).lower()
    follow(node, output, "swarmd start")
    assert node.task_processes() == pids
    follow(node, swarmd(node, "stop"), "swarmd stop --tasks")
    assert node.task_processes() == {}
    swarmd(node, "restart")
    wait_replicas(node, "web", "1/1")


def test_changed_options(node, tmp_path):
    def wait_hostname(name):
        wait(lambda: ctl(node, "node ls --format {{.Hostname}}") == f"{name}\n", name)

    config = tmp_path / "swarmd.toml"
    config.write_text('hostname = "first"')
    warning = swarmd(node, f"reload --config={config}")
    follow(node, warning, "swarmd stop")
    follow(node, warning, "swarmd start --config", config)
    wait_hostname("first")

    config.write_text('hostname = "second"')
    follow(node, swarmd(node, "reload"), "swarmd restart")
    wait_hostname("second")

    follow(node, swarmd(node, "start --hostname=third", fails=True), "swarmd stop")
    swarmd(node, "start --hostname=third")
    wait_hostname("third")


def test_damaged_saved_options(node):
    swarmd(node, "stop")
    (node.state_dir / "supervisord.conf").write_bytes(b"\xff")
    follow(node, swarmd(node, "start", fails=True), "swarmd start --forget-options")
    assert node.is_ready()


def test_locked_manager(node):
    key = re.search(r"SWMKEY-1-\S+", ctl(node, "cluster update --autolock"))[0]
    swarmd(node, "stop")
    output = swarmd(node, "start")
    follow(node, output, "swarmd unlock", stdin=key)
    node.wait_ready()


def test_restore_over_an_existing_node(node, tmp_path):
    create(node, "web")
    (tmp_path / "pass").write_text("correct horse battery staple")
    arguments = f"--passphrase-file={tmp_path}/pass {tmp_path}/backup"
    ctl(node, f"backup {arguments}")
    swarmd(node, "stop")
    restore = f"restore {arguments}"
    assert "--force to move it aside" in swarmd(node, restore, fails=True)
    follow(node, swarmd(node, f"{restore} --force", fails=True), "swarmd stop --tasks")
    follow(node, swarmd(node, f"{restore} --force"), "swarmd start")
    wait_replicas(node, "web", "1/1")


def test_lost_store(node):
    swarmd(node, "stop")
    for path in node.state_dir.glob("store/*"):
        path.unlink()
    follow(node, swarmd(node, "start", fails=True), "swarmd leave --force")
    node.start()
