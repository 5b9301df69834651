"""The commands name the commit of a release."""

import json
import shutil

import pytest

from tests.support.checkouts import commit_all
from tests.support.nodes.cluster import RealNode
from tests.support.nodes.shell import Shell

COMPOSE = """
services:
  web:
    image: host
    network_mode: host
    command: sh run
    deploy: {update_config: {monitor: 500ms}}
    x-swarmd: {artifact: ./app}
  db:
    image: host
    network_mode: host
    command: sleep 1d
    deploy: {update_config: {monitor: 100ms}}
"""
READERS = ("status shop", "status web", "explain shop", "explain web")


@pytest.fixture(scope="module")
def node():
    with RealNode("--engine-addr=supervisor://") as node:
        node.start()
        yield node


@pytest.fixture
def shell(node, tmp_path):
    (directory := tmp_path / "shop").mkdir()
    (directory / "compose.yml").write_text(COMPOSE)
    (directory / "app").mkdir()
    (directory / "app/run").write_text("exec sleep 1d")
    yield Shell(node, directory)
    node.ctl("stack", "rm", "shop")


def commits(shell):
    return [item["commit"] for item in json.loads(shell.run("status --json shop"))["programs"]]


def test_release_names_its_commit(node, shell):
    commit_all(shell.directory, "Start")
    shell.run("deploy")
    processes = node.settled()
    first = commit_all(shell.directory, "Add \x1b[2Jdocs")
    shell.run("deploy")
    assert node.settled() == processes
    expected = [{"id": first, "subject": "Add \x1b[2Jdocs", "is_dirty": False}] * 2
    assert commits(shell) == expected
    for line in READERS:
        assert f"{first[:7]} Add \\x1b[2Jdocs" in shell.screen(line)[0], line
    state = json.loads(shell.run("explain --format json web"))["state"]
    assert state["commit"]["id"] == first

    (shell.directory / "app/run").write_text("exit 1")
    broken = commit_all(shell.directory, "Break it")
    shell.run("deploy", 1)
    assert commits(shell) == expected
    (shell.directory / "app/run").write_text("exec sleep 2d")
    shell.run("deploy")
    assert f"{broken[:7]} (uncommitted changes) Break it" in shell.run("status web")
    shell.run("rollback shop")
    assert commits(shell) == expected

    good, bad = first[:7], broken[:7]
    for subject in (("stack", "history", "shop"), ("service", "history", "shop_web")):
        rows = [*map(json.loads, node.ctl(*subject, "--format=json").stdout.splitlines())]
        assert [row["Commit"] for row in rows] == [good, bad, good, f"{bad}-dirty", good]
        assert (rows[1]["CommitID"], rows[1]["Subject"]) == (broken, "Break it")
        assert '"Add \\x1b[2Jdocs"' in node.ctl(*subject).stdout
    assert f"commit {bad} Break it" in node.ctl("service", "history", "--diff", "shop_web").stdout


def test_deployment_without_a_commit_clears_it(shell):
    commit_all(shell.directory, "Start")
    shell.run("deploy")
    assert all(commits(shell))
    (shell.directory / ".git/HEAD").unlink()
    assert "this release gets no commit: git ls-files failed" in shell.run("deploy")
    assert commits(shell) == [None, None]
    shutil.rmtree(shell.directory / ".git")
    assert "commit" not in shell.run("deploy") + shell.run("status shop").lower()
