"""Stacks and their releases across upgrades and downgrades."""

import json

import pytest

from tests.integration.deployments.stacks import ctl
from tests.support.nodes.exec_client import run_ctl
from tests.support.nodes.sandbox import PROBE
from tests.support.paths import ROOT
from tests.support.versions.releases import (
    RELEASES,
    UpgradableNode,
    check_out,
    install_release,
    switch_release,
)

pytestmark = pytest.mark.timeout(300)


def write_project(directory, **options):
    """Write a project with a declared and an undeclared secret, and return how to deploy it."""
    (app := directory / "app").mkdir(exist_ok=True)
    for name, text in {".env": "A=1", ".gitignore": ".env*", "code": "1"}.items():
        (app / name).write_text(text)
    common = {"image": "host", "x-swarmd": {"artifact": "app", "secret_env_file": "app", **options}}
    job = {"command": f"sh -c 'echo run >> {directory}/runs'", "deploy": {"mode": "replicated-job"}}
    deploy = {"replicas": 2, "update_config": {"monitor": "100ms"}}
    services = {"job": common | job, "web": common | {"command": "sleep 1000", "deploy": deploy}}
    stack = {"services": services, "secrets": {"app": {"file": "app/.env"}}}
    (directory / "stack.json").write_text(json.dumps(stack))
    return f"stack deploy -c {directory}/stack.json"


def access(node, service, *paths):
    return run_ctl(node, "exec", service, "sh", "-c", PROBE, "sh", *paths).stdout.decode().split()


def test_release_with_secrets_is_kept_until_its_service_changes(tmp_path):
    deploy = f"{write_project(tmp_path)} shop"
    (tmp_path / "app/.env.local").touch()
    with UpgradableNode() as node:
        node.use(
            install_release(check_out(RELEASES["0.8.0"], node.root / "src"), node.root / "old")
        )
        node.start()
        ctl(node, deploy)
        before = node.settled()
        switch_release(node, install_release(ROOT, node.root / "new"))
        ctl(node, deploy)
        assert before == node.settled()

        ctl(node, "service update --canary=1 --env-add=B=1 shop_web")
        ctl(node, deploy)  # ends the canary
        assert 1 == len(before.keys() & node.settled().keys())
        assert "run\n" == (tmp_path / "runs").read_text()

        (tmp_path / "app/code").write_text("2")
        assert "may contain secrets: .env.local." in ctl(node, deploy, 1).stderr
        (tmp_path / "app/.env.local").unlink()
        ctl(node, deploy)
        assert ["rw", "--"] == access(node, "shop_web", ".", ".env")


def test_read_only_default_works_beside_the_last_release(tmp_path):
    deploy = write_project(tmp_path)
    with UpgradableNode() as node:
        node.use(
            install_release(check_out(RELEASES["0.8.0"], node.root / "src"), node.root / "old")
        )
        node.start()
        node.use(new := install_release(ROOT, node.root / "new"))  # only the client
        ctl(node, f"{deploy} shop")
        before, supervisord = node.settled(), node.supervisord_pid()

        switch_release(node, new)
        ctl(node, f"{deploy} shop")
        assert (before, supervisord) == (node.settled(), node.supervisord_pid())
        assert ["rw"] == access(node, "shop_web", ".")
        (tmp_path / "app/code").write_text("2")
        ctl(node, f"{deploy} shop")
        assert ["r-", "r-"] == access(node, "shop_web", ".", "code")
