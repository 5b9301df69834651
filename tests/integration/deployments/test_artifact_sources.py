"""The forms of an artifact's source on a real node."""

import contextlib
import gzip
import json
import sqlite3
from collections.abc import Iterator

import pytest

from tests.support.nodes.cluster import RealNode, wait
from tests.support.servers.artifact_server import artifact_server, pin, tar_of

SCRIPT = b'#!/bin/sh\necho "in ${PWD#"${ARTIFACT_DIRECTORY%/*}"/}."\nexec sleep 10000\n'


@pytest.fixture(scope="module")
def node() -> Iterator[RealNode]:
    with RealNode() as node:
        node.run()
        yield node


def create(node: RealNode, name: str, *flags: str, command: str = "./run"):
    fast = ("--update-monitor=100ms", "--timeout=120")
    return node.ctl("service", "create", f"--name={name}", *fast, *flags, "host", command)


def wait_for_log(node: RealNode, name: str, text: str) -> None:
    wait(lambda: text in node.ctl("service", "logs", "--raw", name).stdout)


def test_directory_in_a_local_file_whose_name_has_a_hash_sign(node, tmp_path):
    (tmp_path / "c#.tar").write_bytes(tar_of({"shop-1.0/run": SCRIPT, "run": SCRIPT}))
    assert 0 == create(node, "inner", f"--artifact={tmp_path}/c#.tar#shop-1.0").returncode
    wait_for_log(node, "inner", "in shop-1.0.")
    assert 0 == create(node, "whole", f"--artifact={tmp_path}/c#.tar").returncode
    flags = (f"--artifact={tmp_path}/c#.tar#shop-1.0", "--workdir=./out")
    assert "c#.tar has no directory shop-1.0/out" in create(node, "missing", *flags).stderr
    assert (
        0
        == create(node, "built", *flags, "--artifact-setup=mkdir out", command="../run").returncode
    )
    wait_for_log(node, "built", "in shop-1.0/out.")


def test_relative_working_dir_runs_the_artifact_and_ignored_files_are_reported(node, tmp_path):
    (tmp_path / "backend").mkdir()
    (tmp_path / "backend/run").write_bytes(SCRIPT)
    (tmp_path / "backend/run").chmod(0o755)
    (tmp_path / ".gitignore").write_text("*.log")
    (tmp_path / "debug.log").touch()
    (tmp_path / ".swarmdignore").write_text("!cities.db")
    for name in ("site.db", "cities.db"):
        with contextlib.closing(sqlite3.connect(tmp_path / name)) as database:
            database.execute("create table t (a)")
    web = {"image": "host", "command": "./run", "working_dir": "backend"}
    compose = {"services": {"web": web | {"x-swarmd": {"artifact": "."}}}}
    (tmp_path / "compose.yaml").write_text(json.dumps(compose))
    result = node.ctl("stack", "deploy", "-c", str(tmp_path / "compose.yaml"), "shop")
    assert 0 == result.returncode, result.stderr
    assert "files that Git ignores: debug.log." in result.stderr
    assert ("database site.db" in result.stderr, "cities.db" in result.stderr) == (True, False)
    assert "resolves to" not in result.stderr
    wait_for_log(node, "shop_web", "/backend.")
    assert str(tmp_path) not in node.ctl("service", "logs", "shop_web").stdout


def test_busy_server_and_encoded_program_without_a_name(node):
    def serve(request):
        if server.count("123") % 2:
            request.reply(b"", 503, Retry_After="0")
        else:
            request.reply(encoded, Content_Encoding="gzip")

    encoded = gzip.compress(SCRIPT)
    with artifact_server() as server:
        server.handlers["/123"] = serve
        url = f"{server.url}/123#name=tool"
        for name, source in {"decoded": url, "encoded": pin(url, encoded)}.items():
            result = create(node, name, f"--artifact={source}", command="./tool")
            assert 0 == result.returncode, result.stderr
            wait_for_log(node, name, "in ")
