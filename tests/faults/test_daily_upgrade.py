"""The daily commands with an older node, and their stored data after a downgrade."""

import re
import subprocess

import pytest

from tests.support.nodes.cluster import RealNode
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
  web:
    image: host
    network_mode: host
    command: sleep 1d
    deploy: {replicas: 2, update_config: {monitor: 100ms}}
"""


@pytest.mark.timeout(240)
def test_commands_before_and_after_the_upgrade(tmp_path):
    old = install_release(check_out(RELEASES["0.5.0"], tmp_path / "source"), tmp_path / "old")
    new = install_release(ROOT, tmp_path / "new")
    with UpgradableNode("--engine-addr=supervisor://") as node:
        node.use(old)
        node.start()
        shell = Shell(node, tmp_path / "shop")
        shell.directory.mkdir()
        (shell.directory / "compose.yml").write_text(COMPOSE)
        shell.run("deploy")
        assert re.match(r"No problems.*\n\n.*\nshop_web +running +2/2", shell.run("status --check"))
        assert "finish the upgrade with `swarmd restart`" in shell.run("stop web", 1)
        assert "Decisions" in shell.run("explain web")
        for words in ("stop shop_web", "start shop_web", "restart shop_web", "restart shop_web.1"):
            before = node.settled()
            assert RealNode.ctl(node, "service", *words.split()).returncode == 0
            assert node.settled() != before

        switch_release(node, new)
        assert "an unknown directory" in shell.run("deploy", 1)
        assert re.search("deployed +shop_web +revision 1", shell.run("explain web"))
        for line in ("deploy --name shop", "restart shop", "stop web.2"):
            shell.run(line)

        switch_release(node, old)
        assert len(node.settled()) == 2, "0.5.0 starts a stopped replica again"
        for words in ("deployment ls", "explain shop_web", "stack history shop", "stack stop shop"):
            assert node.ctl(*words.split()).returncode == 0
        assert "swarmd is stopped" in shell.run("stop")


@pytest.mark.timeout(240)
def test_programs_and_stacks_of_0_6_0_can_be_changed(tmp_path):
    old = install_release(check_out(RELEASES["0.6.0"], tmp_path / "source"), tmp_path / "old")
    new = install_release(ROOT, tmp_path / "new")
    with UpgradableNode("--engine-addr=supervisor://") as node:
        node.use(old)
        node.start()
        shell = Shell(node, tmp_path / "shop")
        shell.directory.mkdir()
        (shell.directory / "compose.yml").write_text(COMPOSE.replace("1d", "${TIME:-1d}"))
        (shell.directory / ".env").write_text("TIME=2d")
        subprocess.run(
            [old / "bin/swarmd", "start", "bot", "--", "sleep", "1d"],
            cwd=shell.directory,
            env=node.environment | {"SWARMD_STATE_DIR": str(node.state_dir), "SUDO_USER": ""},
            check=True,
        )
        shell.run("start two --env A=1 -- sleep 1d")
        assert "already exists" in shell.run("start two -- sleep 2d", 1)
        shell.run("deploy --env-file /dev/null")

        switch_release(node, new)
        before = node.settled()
        assert "--env PATH" in shell.run("start bot -- sleep 1d")
        assert node.settled() == before
        assert "+ env PATH" in shell.run("start bot -- sleep 2d")
        shell.run("start two -- sleep 2d")
        assert shell.screen("deploy --env-file .env", "")[1] == 0

        switch_release(node, old)
        assert node.ctl("restart", "bot", "shop").returncode == 0
        switch_release(node, new)
        assert "Using .env" in shell.run("deploy")
        assert "Nothing changed" in shell.run("start bot -- sleep 2d")


@pytest.mark.timeout(240)
def test_files_of_0_8_0_restart_nothing_by_the_new_way_of_reading_them(tmp_path):
    old = install_release(check_out(RELEASES["0.8.0"], tmp_path / "source"), tmp_path / "old")
    command = "sh -c 'exec sleep 1d' #comment"
    compose = COMPOSE.replace("sleep 1d", f'"{command}"') + (
        "    env_file: [app.env]\n"
        "    environment: {COPY: $WORD}\n"
        "    x-swarmd: {secret_env: {KEY: key}}\n"
        "  bot: {image: host, network_mode: host, command: sh -c 'exec sleep 1d' a&b}\n"
        "secrets: {key: {environment: KEY}}"
    )
    with UpgradableNode("--engine-addr=supervisor://") as node:
        node.use(old)
        node.start()
        shell = Shell(node, tmp_path / "shop")
        shell.directory.mkdir()
        (shell.directory / "compose.yml").write_text(compose)
        (shell.directory / "app.env").write_text('DB="x"\nPLAIN=1\n')
        (shell.directory / ".env").write_text("WORD=a$$b\nKEY=c$$d\n")
        subprocess.run(
            [old / "bin/swarmd", "deploy", "--env-file=.env"],
            cwd=shell.directory,
            env=node.environment | {"SWARMD_STATE_DIR": str(node.state_dir)},
            check=True,
        )
        switch_release(node, install_release(ROOT, tmp_path / "new"))
        before = node.settled()
        changes = "the variable COPY, the variable DB, the command of shop_web; secret shop_key."
        assert f"would change {changes}" in shell.run("deploy --env-file .env", 1)

        compose = compose.replace("app.env", "{path: app.env, format: raw}")
        (shell.directory / "compose.yml").write_text(compose.replace(" #comment", ""))
        (shell.directory / ".env").write_text("WORD='a$$b'\nKEY='c$$d'\n")
        assert "Nothing changed" in shell.run("deploy --env-file .env")
        assert node.settled() == before
