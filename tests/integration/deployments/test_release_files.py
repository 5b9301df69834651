"""A release contains no secret, and keeps no data."""

import json
import os
import pwd
import subprocess
import sys
from pathlib import Path

import psutil
import pytest

from tests.support.nodes.cluster import RealNode, wait
from tests.support.nodes.exec_client import run_ctl
from tests.support.nodes.sandbox import PROBE
from tests.support.nodes.shell import Shell
from tests.support.nodes.unix_users import as_user

IS_ROOT = os.getuid() == 0
HINT = "The release is read-only: keep data in $DATA_DIRECTORY (data_directory: true)"
SQLITE = """import os, sqlite3, time
path = os.path.join(os.environ.get("DATA_DIRECTORY", ""), "db.sqlite3")
sqlite3.connect(path, isolation_level=None).execute("create table if not exists rows (id)")
time.sleep(1000)
"""


class PersonalNode(RealNode):
    """A node that does not run as root."""

    def __init__(self, *options):
        super().__init__(*options)
        if IS_ROOT:
            os.chown(self.root, pwd.getpwnam("games").pw_uid, -1)

    def argv(self, command="run", *options):
        argv = super().argv(command, *options)
        return as_user("games", *argv) if IS_ROOT else argv


@pytest.fixture(scope="module", params=["root", "personal"])
def node(request):
    if request.param == "root" and not IS_ROOT:
        pytest.skip("requires root")
    kind = RealNode if request.param == "root" else PersonalNode
    with kind("--engine-addr=supervisor://") as node:
        node.root.chmod(0o711)
        node.run()
        yield node


@pytest.fixture
def shell(node, tmp_path):
    (directory := tmp_path / "shop").mkdir()
    yield Shell(node, directory)
    node.ctl("stack", "rm", "shop")


def write_stack(shell, top=(), command="sleep 1000", monitor="100ms", **options):
    web = {
        "image": "host",
        "command": command,
        "x-swarmd": {"artifact": ".", **options},
        "deploy": {"update_config": {"monitor": monitor}},
    }
    (shell.directory / "compose.yml").write_text(
        json.dumps({"services": {"web": web}, **dict(top)})
    )


def release(node) -> Path:
    (pid,) = node.settled().values()
    return Path(psutil.Process(pid).cwd())


def access(node, *paths):
    return (
        run_ctl(node, "exec", "shop_web", "sh", "-c", PROBE, "sh", *paths).stdout.decode().split()
    )


def test_only_the_build_and_the_listed_directories_can_write(node, shell):
    write_stack(shell, artifact_setup="mkdir out && echo 1 > out/a", artifact_writable=["t[m]p"])
    shell.run("deploy")
    assert ["r-", "r-", "r-", "r-", "-w"] == access(
        node, ".", "compose.yml", "out", "out/a", "t[m]p"
    )
    directory = release(node)
    shell.run("rm shop")
    wait(lambda: not directory.exists(), "the deletion of the release")


def test_opting_out_makes_the_same_release_writable(node, shell):
    (shell.directory / ".swarmdignore").write_text("compose.yml")
    (shell.directory / "code").write_text("1")
    write_stack(shell)
    shell.run("deploy")
    directory = release(node)
    assert ["r-", "r-"] == access(node, ".", "code")
    write_stack(shell, artifact_read_only=False)
    shell.run("deploy")
    assert (directory, ["rw", "rw"]) == (release(node), access(node, ".", "code"))


def test_database_beside_the_code_fails_at_once_and_names_the_data_directory(node, shell):
    (shell.directory / "app.py").write_text(SQLITE)
    write_stack(shell, command=f"{os.path.realpath(sys.executable)} app.py", monitor="1m")
    assert HINT in " ".join(shell.run("deploy", 1).split())
    write_stack(shell, command=f"{os.path.realpath(sys.executable)} app.py", data_directory=True)
    assert HINT not in " ".join((shell.run("deploy") + shell.run("status web")).split())


def test_status_names_the_data_directory(node, shell):
    write_stack(shell, command="sh -c 'touch upload; exec sleep 1000'")
    shell.run("deploy")
    wait(lambda: HINT in " ".join(shell.run("status web").split()), "the hint")


@pytest.mark.parametrize("node", ["personal"], indirect=True)
def test_declared_files_are_omitted_and_others_need_a_decision(node, shell):
    for name in (".env", "token", "web.env", "values", ".env.local"):
        (shell.directory / name).write_text("A=1\n")
    (shell.directory / ".gitignore").write_text(".env*\n.venv\n")
    subprocess.run(
        [sys.executable, "-m", "venv", "--without-pip", shell.directory / ".venv"], check=True
    )
    write_stack(shell, {"secrets": {"app": {"file": ".env"}, "token": {"file": "token"}}})
    tool = {"image": "host", "command": "true", "profiles": ["tools"], "secrets": ["token"]}
    more = {"services": {"web": {"env_file": "web.env"}, "tool": tool}}
    (shell.directory / "more.yml").write_text(json.dumps(more))
    deploy = "deploy --env-file values compose.yml more.yml"
    assert "may contain secrets: .env.local. " in " ".join(shell.run(deploy, 1).split())
    assert not node.tasks()
    (shell.directory / ".swarmdignore").write_text("!.env.local")
    shell.run(deploy)
    shipped = {".env.local", ".gitignore", "compose.yml", "more.yml"}
    assert shipped == {path.name for path in release(node).iterdir()}

    (shell.directory / "new").touch()
    result = node.ctl("service", "update", f"--artifact={shell.directory}", "shop_web")
    assert 0 == result.returncode, result.stderr
    assert {*shipped, "new"} == {path.name for path in release(node).iterdir()}
    running = node.settled()
    shell.run(deploy)
    assert running == node.settled()
