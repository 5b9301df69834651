"""A project whose `current` link moves from one release to the next."""

import shutil
import tempfile
from pathlib import Path

import psutil
import pytest

from tests.support.nodes.cluster import RealNode
from tests.support.nodes.shell import Shell

COMPOSE = """
services:
  web:
    image: host
    network_mode: host
    command: sleep 1d
    working_dir: {}
    deploy: {{update_config: {{monitor: 100ms}}}}
"""


@pytest.fixture(scope="module")
def node():
    with RealNode("--engine-addr=supervisor://") as node:
        node.start()
        yield node


class Project:
    def __init__(self, node, root):
        self.node, self.root, self.link = node, root, root / "current"

    def release(self, number, working_dir="."):
        (directory := self.root / "releases" / str(number)).mkdir(parents=True, exist_ok=True)
        (directory / "compose.yml").write_text(COMPOSE.format(working_dir))
        self.link.unlink(missing_ok=True)
        self.link.symlink_to(directory)
        return directory

    def run(self, line, status=0, *, directory=None, pwd=None):
        directory = directory or self.link
        output = Shell(self.node, directory).run(line, status, PWD=str(pwd or directory))
        return " ".join(output.split())

    def running(self):
        return sorted(psutil.Process(pid).cwd() for pid in self.node.settled().values())


@pytest.fixture
def shop(node):
    # `start` resolves a link in /tmp, because a boot deletes it.
    with tempfile.TemporaryDirectory(dir="/var/tmp") as root:
        yield Project(node, Path(root, "shop"))
        if names := node.ctl("service", "ls", "-q").stdout.split():
            node.ctl("service", "rm", *names)


@pytest.mark.parametrize("form", ["in the link", "path", "path and name", "link in the file"])
def test_each_release_replaces_the_last(shop, form):
    line = f"deploy {shop.link}/compose.yml" if "path" in form else "deploy"
    line += " --name shop" if "name" in form else ""
    for number in (1, 2, 1):
        directory = shop.release(number, shop.link if form == "link in the file" else ".")
        assert "Warning" not in shop.run(line)
        assert shop.running() == [str(directory)]
    assert "shop_web" in shop.run("status")
    assert "Nothing changed" in shop.run(line)


@pytest.mark.parametrize("follows_link", [False, True])
def test_rollback_and_then_the_link_restore_a_release(shop, follows_link):
    working_dir = shop.link if follows_link else "."
    for number in (1, 2):
        shop.release(number, working_dir)
        shop.run(f"deploy {shop.link}")
    assert ("not the code" in shop.run("rollback shop")) is follows_link
    first = shop.release(1, working_dir)
    shop.run("deploy")
    assert shop.running() == [str(first)]


def test_rollback_to_a_deleted_release_is_refused(shop):
    first = shop.release(1)
    shop.run("deploy")
    second = shop.release(2)
    shop.run("deploy")
    shutil.rmtree(first)
    assert f"{first} no longer exists" in shop.run("rollback shop", 1)
    assert shop.running() == [str(second)]
    shop.run("status --check")


def test_stack_that_is_named_after_a_release_keeps_its_name(shop):
    first = shop.release(1)
    assert "current points to this directory" in shop.run("deploy", directory=first)
    assert "Nothing changed" in shop.run("deploy")
    second = shop.release(2)
    shop.run("deploy")
    assert shop.running() == [str(second)]
    assert "1_web" in shop.run("status")


def test_another_release_does_not_run_beside_such_a_stack(shop):
    shop.run("deploy", directory=shop.release(1))
    second = shop.release(2)
    for directory in (second, shop.link):
        assert "add `--name 1` to update it" in shop.run("deploy", 1, directory=directory)
    assert "stack 1 also runs this project" in shop.run("deploy --dry-run --name other")
    shop.run("deploy --name 1")
    third = shop.release(3)
    shop.run("deploy")
    assert shop.running() == [str(third)]


def test_shell_in_an_earlier_release_is_reported(shop):
    first = shop.release(1)
    shop.run("deploy")
    shop.release(2)
    assert f"run `cd {shop.link}`" in shop.run(
        "deploy --name shop", 1, directory=first, pwd=shop.link
    )


def test_started_program_follows_the_link_after_the_advice(shop):
    first = shop.release(1)
    assert f"--workdir {shop.link}" in shop.run("start app -- sleep 1d", directory=first)
    line = f"start app --workdir {shop.link} -- sleep 1d"
    assert "Warning" not in shop.run(line, directory=first)
    second = shop.release(2)
    shop.run("restart app")
    assert shop.running() == [str(second)]
    assert "Warning" not in shop.run("start app -- sleep 2d", directory=second)


def test_executable_in_a_release_follows_the_link_or_is_reported(shop):
    first = shop.release(1)
    (first / "nap").symlink_to("/bin/sleep")
    assert "write ./nap" in shop.run(f"start app -- {first}/nap 1d")
    assert "Warning" not in shop.run("start app -- ./nap 1d")
    assert "Nothing changed" in shop.run("start app -- ./nap 1d", directory=first)
