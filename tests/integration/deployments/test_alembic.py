"""Rollbacks and failed migrations with Alembic, which rejects a database of a later release."""

import json
import shutil
import sqlite3
from contextlib import closing

import pytest

from tests.integration.deployments.stacks import ctl, served, write_release
from tests.support.nodes.cluster import RealNode, wait
from tests.support.paths import ROOT

ALEMBIC = shutil.which("alembic")
pytestmark = [pytest.mark.timeout(300), pytest.mark.skipif(not ALEMBIC, reason="needs Alembic")]
ENVIRONMENT = ROOT / "docs/examples/web-app/app/migrations/env.py"


def release(directory, version, *, skips=True, upgrade="pass"):
    scripts = directory / str(version)
    (scripts / "versions").mkdir(parents=True)
    shutil.copy(ENVIRONMENT, scripts)
    (scripts / "ini").write_text(
        f"[alembic]\nscript_location = {scripts}\nsqlalchemy.url = sqlite:///shop.db\n"
    )
    for number in range(1, version + 1):
        previous = f"r{number - 1}" if number > 1 else None
        (scripts / "versions" / f"r{number}.py").write_text(
            f"revision, down_revision = 'r{number}', {previous!r}\ndef upgrade(): {upgrade}\n"
        )
    command = write_release(directory, version, f"{ALEMBIC} -c {scripts}/ini upgrade head")
    file = directory / f"{version}.json"
    stack = json.loads(file.read_text())
    stack["services"]["migrate"]["x-swarmd"] = {} if skips else {"skip_on_rollback": False}
    file.write_text(json.dumps(stack))
    return f"{command} shop"


@pytest.mark.parametrize("case", ["skipped", "repeated", "failed"])
def test_first_release_scales_and_starts_after_a_later_migration(tmp_path, case):
    with RealNode() as node:
        node.run()
        ctl(node, release(tmp_path, 1))
        if case == "failed":
            ctl(node, release(tmp_path, 2, upgrade="1 / 0"), 1)
        else:
            ctl(node, release(tmp_path, 2, skips=case == "skipped"))
            result = ctl(node, "stack rollback shop")
            assert (case == "repeated") == ("the rollback ran it again" in result.stderr)
        ctl(node, "service scale shop_web=2")
        ctl(node, "service logs shop_migrate")
        ctl(node, "stack stop shop")
        for command in ("stack start shop", "stack restart --timeout 60 shop"):
            (tmp_path / "served").write_text("")
            ctl(node, command)
            wait(lambda: ["1", "1"] == served(tmp_path), "both replicas of the first release")
        ctl(node, release(tmp_path, 3))
    with closing(sqlite3.connect(tmp_path / "shop.db")) as database:
        assert [("r3",)] == database.execute("SELECT * FROM alembic_version").fetchall()
