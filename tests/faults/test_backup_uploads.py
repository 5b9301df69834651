"""Backups with uploads."""

import os
import shutil
from pathlib import Path

import pytest

from swarmd.state.artifact_dirs import ArtifactDirs
from swarmd.state.state_dir import StateDir
from tests.support.nodes.cluster import RealNode

pytestmark = [pytest.mark.faults, pytest.mark.timeout(300)]


def deploy(node: RealNode, directory: Path, *command: str) -> str:
    (directory / "run").write_text(f"#!/bin/sh\nexec sleep 1000\n# {os.urandom(1 << 20).hex()}\n")
    command = command or ("create", "--name=app", "--replicas=0", "host", "./run")
    result = node.ctl("service", command[0], "-d", f"--artifact={directory}/run", *command[1:])
    assert 0 == result.returncode, result.stderr
    return result.stdout.strip()


def back_up(node: RealNode, file: Path, *flags: str):
    file.with_suffix(".pass").write_text("passphrase")
    return node.ctl("backup", f"--passphrase-file={file}.pass", *flags, str(file))


def restore(node: RealNode, file: Path, *flags: str):
    return node.swarmd("restore", f"--passphrase-file={file}.pass", *flags, str(file))


def uploads_of(node: RealNode) -> Path:
    return ArtifactDirs(StateDir(node.state_dir)).uploads


def test_restored_cluster_runs_and_rolls_back_uploads(tmp_path, mount):
    file = tmp_path / "backup"
    with RealNode() as node:
        node.run()
        service = deploy(node, tmp_path)
        deploy(node, tmp_path, "update", "app")
        assert " 2 uploads," in back_up(node, file).stderr
    content = file.read_bytes()
    with RealNode(state_dir=mount("size=32m") / "state") as node:
        result = restore(node, file)
        assert (1, True) == (result.returncode, "no space left" in result.stderr)
        assert ["swarmd.lock"] == [path.name for path in node.state_dir.iterdir()]
    with RealNode() as node:
        file.write_bytes(content[:-1000])
        for flags in (["--dry-run"], []):
            result = restore(node, file, *flags)
            assert (78, True) == (result.returncode, "it is truncated" in result.stderr)
        assert ["swarmd.lock"] == [path.name for path in node.state_dir.iterdir()]
        file.write_bytes(content)
        assert "2 of 2 uploads available" in restore(node, file).stdout
        node.run()
        for command in ("scale app=1", "rollback --to=1 app"):
            assert 0 == node.ctl("service", *command.split()).returncode
            node.wait_running(service, 1)


def test_omitted_uploads_are_reported(node, tmp_path):
    node.run()
    deploy(node, tmp_path)
    result = back_up(node, tmp_path / "plain", "--no-uploads")
    assert (0, False) == (result.returncode, "upload" in result.stderr.replace(str(tmp_path), ""))
    shutil.rmtree(uploads_of(node))
    assert "lost: deploy the same files again" in node.ctl("upload", "ls").stdout
    result = back_up(node, tmp_path / "lost", "--include-uploads")
    assert (1, True) == (result.returncode, "lacks upload run" in result.stderr)
    for name in ("plain", "lost"):
        result = restore(node, tmp_path / name, "--dry-run")
        assert (0, True) == (result.returncode, "of app is not in the backup" in result.stderr)
