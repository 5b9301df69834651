"""A deployer can deploy while a manager runs the previous version."""

import json
import sys

import pytest

from swarmd.rules import labels
from tests.support.nodes.unix_users import User, open_to_users
from tests.support.versions.releases import (
    RELEASES,
    UpgradableNode,
    check_out,
    install_release,
)

pytestmark = [pytest.mark.faults, pytest.mark.timeout(300)]


def create(user: User, name: str, *flags: str) -> str:
    """Return the error of creating a service in the user's stack."""
    stack = f"--label={labels.STACK}={user.name}"
    confined = ("--detach", "--sandbox", "--user=www-data", "--replicas=0", stack, *flags)
    result = user.ctl("service", "create", f"--name={user.name}_{name}", *confined, "host", "true")
    return result.stderr if result.returncode else ""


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
