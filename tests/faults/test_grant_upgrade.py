"""Grants of 0.4.0 keep working, and that release never gives a newer grant more than it allows."""

import json
import sys

import pytest

from swarmd.api import labels
from tests.support.nodes.sandbox import ctl
from tests.support.nodes.unix_users import User, open_to_users
from tests.support.paths import ROOT
from tests.support.versions.releases import (
    RELEASES,
    UpgradableNode,
    check_out,
    install_release,
    switch_release,
)

pytestmark = [pytest.mark.faults, pytest.mark.timeout(300)]


def create(user: User, name: str, *flags: str) -> str:
    """Return the error of creating a service in the user's stack."""
    stack = f"--label={labels.STACK}={user.name}"
    confined = ("--detach", "--sandbox", "--user=www-data", "--replicas=0", stack, *flags)
    result = user.ctl("service", "create", f"--name={user.name}_{name}", *confined, "host", "true")
    return result.stderr if result.returncode else ""


def test_upgrade_and_rollback() -> None:
    with UpgradableNode("--engine-addr=supervisor://") as node:
        open_to_users(node)
        old = install_release(check_out("0b20e5c0", node.root / "source"), node.root / "old")
        node.use(old)
        node.start()
        plain = User(node, "games").grant("deployer", "--stack=games", "--run-as=www-data")
        flags = ("--stack=mail", "--run-as=www-data", "--max-replicas=1")
        result = User(node, "root").ctl("role", "grant", "deployer", "--user=mail", *flags)
        assert "needs swarmd 0.5.0 on every manager" in result.stderr
        stack = "services: {a: {image: host, user: www-data, command: sleep 1000, x-swarmd: %s}}"
        deploy = ("stack", "deploy", "--detach", "-c-", "games")
        plain.output(*deploy, stdin=stack % "{sandbox: true}")

        new = install_release(ROOT, node.root / "new")
        switch_release(node, new)
        assert "" == create(plain, "web")
        assert "--writable-path" in create(plain, "files", "--writable-path=/srv")
        limited = User(node, "mail").grant("deployer", *flags, "--no-private-network")
        assert "" == create(limited, "web")

        switch_release(node, old)
        assert "" == create(plain, "db")
        assert "requires the deployer role" in create(limited, "db")
        assert "requires the operator role" in limited.ctl("service", "scale", "mail_web=2").stderr
        assert "viewer" in ctl(node, "role", "ls")

        switch_release(node, new)
        assert "at most 1" in limited.ctl("service", "scale", "mail_web=2").stderr


def test_new_defaults_do_not_stop_a_deployer_with_an_older_manager() -> None:
    with UpgradableNode("--engine-addr=supervisor://") as node:
        open_to_users(node)
        source = check_out(RELEASES["0.8.0"], node.root / "source")
        node.use(install_release(source, node.root / "old"))
        node.start()
        flags = ("--stack=games", "--run-as=www-data", "--run-as=1000")
        user = User(node, "games").grant("deployer", *flags)
        (app := node.root / "app").mkdir()
        (app / "token").write_text("1")
        web = {"image": "host", "user": "www-data", "command": "sleep 1000"}
        web["x-swarmd"] = {"artifact": ".", "sandbox": True}
        cache = {"image": "127.0.0.1:1/cache", "user": "1000", "deploy": {"replicas": 0}}
        stack = {"services": {"web": web, "cache": cache}, "secrets": {"a": {"file": "token"}}}
        (app / "compose.yml").write_text(json.dumps(stack))
        result = user.run(
            sys.executable, "-m", "swarmd", "deploy", "--name=games", str(app / "compose.yml")
        )
        assert 0 == result.returncode, result.stderr
        assert "games keeps the defaults of that version" in result.stderr
        assert 1 == len(node.settled())
