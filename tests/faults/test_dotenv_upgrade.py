"""The variables of a service that 0.5.0 deployed, which did not expand `${NAME}`."""

import os
import signal

import pytest

from tests.support.nodes.cluster import RealNode, wait
from tests.support.paths import ROOT
from tests.support.versions.releases import (
    RELEASES,
    UpgradableNode,
    check_out,
    install_release,
    switch_release,
)

STACK = """
services:
  plain: &service
    image: host
    command: sleep 999
    network_mode: host
    deploy: {update_config: {monitor: 1ms}, rollback_config: {monitor: 1ms}}
    x-swarmd: {secret_env_file: plain}
  web: {<<: *service, x-swarmd: {secret_env_file: app}}
  api: {<<: *service, environment: {COPY: $OTHER}, x-swarmd: {secret_env: {DB: db}}}
secrets: {plain: {file: plain.env}, app: {file: app.env}, db: {environment: URL}}
"""
LITERAL, EXPANDED = "db:${WORD}\n${PATH}\n", "db:canary\n${PATH}\n"


@pytest.mark.timeout(300)
def test_values_change_only_in_a_deployment(tmp_path):
    old = install_release(check_out(RELEASES["0.5.0"], tmp_path / "source"), tmp_path / "old")
    (tmp_path / "compose.yml").write_text(STACK)
    (tmp_path / "plain.env").write_text("A=pa$$word${UNSET}")
    (tmp_path / "app.env").write_text("WORD=canary\nURL=db:${WORD}\nOTHER=${PATH}")
    deploy = f"stack deploy -c {tmp_path}/compose.yml --env-file {tmp_path}/app.env shop"

    def ctl(words, run=RealNode.ctl):
        result = run(node, *words.split())
        assert result.returncode == 0, result.stderr
        return result.stdout + result.stderr

    def pids(name):
        return set(
            node.running(ctl(f"service inspect --format={{{{.ID}}}} {name}").strip()).values()
        )

    def values():
        return node.ctl("exec", "shop_web", "printenv", "URL", "OTHER").stdout

    with UpgradableNode("--engine-addr=supervisor://") as node:
        node.use(old)
        node.start()
        ctl(deploy, UpgradableNode.ctl)
        plain, (web,) = pids("shop_plain"), pids("shop_web")

        switch_release(node, install_release(ROOT, tmp_path / "new"))
        os.kill(web, signal.SIGKILL)
        wait(lambda: pids("shop_web") - {web}, "the restart")
        ctl("service restart shop_web")
        ctl("service update --force shop_web")
        assert LITERAL == values()

        plan, output = ctl(f"{deploy} --dry-run"), ctl(deploy)
        assert "Would update service shop_web\n  Replaces 1 task" in plan
        assert "Unchanged service shop_plain" in plan
        for text in (plan, output):
            assert "secret shop_app is now expanded, which changes URL;" in text
            assert "--env-file is now expanded, which changes OTHER, URL;" in text
            assert "canary" not in text
        assert EXPANDED == values()
        assert all(line.startswith("Unchanged") for line in ctl(f"{deploy} --dry-run").splitlines())

        ctl("stack rollback shop")
        assert LITERAL == values()
        ctl(deploy)
        web = pids("shop_web")
        switch_release(node, old)
        assert (plain, web) == (pids("shop_plain"), pids("shop_web"))
