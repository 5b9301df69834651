"""The daily commands with a stack that 0.8.0 has deployed."""

import subprocess

import pytest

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
