"""`swarmd deploy` builds, migrates, switches and removes, and the last request wins."""

import contextlib
import json

import pytest

from tests.support.nodes.cluster import RealNode, wait
from tests.support.nodes.shell import Shell

# Each program records its start, and waits while a file with its name and version exists.
PROGRAM = """
echo "$1 $(cat version)" >>"$2/starts"
while [ -e "$2/$1-$(cat version)" ]; do sleep 0.05; done
[ "$1" = migrate ] || exec sleep 1d
"""
BUILD = 'echo "building $$(cat version)" && [ "$$(cat version)" != broken ]'


@pytest.fixture(scope="module")
def node():
    with RealNode("--engine-addr=supervisor://") as node:
        node.start()
        yield node


class Shop(Shell):
    def write(self, version, web="web"):
        (self.directory / "app/version").write_text(str(version))
        services = {
            name: {
                "image": "host",
                "network_mode": "host",
                "command": ["sh", "run", name, str(self.directory)],
                "deploy": {"update_config": {"monitor": "100ms"}},
                "x-swarmd": {"artifact": "./app", "artifact_setup": BUILD},
            }
            for name in ("migrate", web, "worker")
        }
        services[web]["depends_on"] = {"migrate": {"condition": "service_completed_successfully"}}
        (self.directory / f"{version}.yml").write_text(json.dumps({"services": services}))
        return f"deploy --prune --name shop {version}.yml"

    def starts(self, version):
        lines = map(str.split, (self.directory / "starts").read_text().splitlines())
        return sorted(name for name, own in lines if own == str(version))

    @contextlib.contextmanager
    def migrating(self, version):
        """Yield a deployment whose migration ends with the block."""
        (hold := self.directory / f"migrate-{version}").touch()
        with self.popen(self.write(version)) as process:
            try:
                wait(lambda: self.starts(version), "the migration")
                yield process
            finally:
                hold.unlink()
                process.output, _ = process.communicate()

    def waiting(self, line):
        process = self.popen(line)
        assert any(text.startswith("Waiting: ") for text in process.stdout)
        return process


@pytest.fixture
def shop(node, tmp_path):
    (tmp_path / "app").mkdir()
    (tmp_path / "app/run").write_text(PROGRAM)
    shop = Shop(node, tmp_path)
    shop.run(shop.write(1))
    yield shop
    node.ctl("stack", "rm", "--detach=false", "shop")


def test_broken_build_of_a_rename_touches_nothing(node, shop):
    processes = node.running()
    output = shop.run(shop.write("broken", web="site"), 1)
    assert "the build failed" in output
    assert "| building broken" in output
    assert (processes, []) == (node.running(), shop.starts("broken"))
    assert "nothing to undo" in shop.run("rollback shop", 1)
    shop.run(shop.write(2, web="site"))
    assert ["migrate", "site", "worker"] == shop.starts(2)
    builds = [line for line in shop.run("logs shop").splitlines() if "building" in line]
    assert ["broken", "2"] == [line.split()[-1] for line in builds][-2:]
    shop.run(shop.write("broken", web="site"), 1)
    assert "nothing to undo" in " ".join(shop.run("rollback worker", 1).split())


def test_new_stack_fails_if_its_scheduled_job_cannot_be_built(shop):
    options = {"artifact": "./app", "artifact_setup": "exit 3", "schedule": "0 3 * * *"}
    job = {"image": "host", "network_mode": "host", "command": "true", "x-swarmd": options}
    services = {"bill": job | {"deploy": {"mode": "replicated-job"}}}
    (shop.directory / "job.yml").write_text(json.dumps({"services": services}))
    assert "the build failed" in shop.run("deploy --name books job.yml", 1)


def test_last_waiting_deployment_wins(shop):
    with shop.migrating(2) as first, shop.waiting(shop.write(3)) as second:
        last = shop.waiting(shop.write(4))
        assert "replaced it before it started" in " ".join(second.stdout.read().split())
        assert "nothing was rolled back" in " ".join(shop.run("rollback shop", 1).split())
    last.communicate()
    assert [0, 1, 0] == [item.returncode for item in (first, second, last)]
    assert ([], ["migrate", "web", "worker"]) == (shop.starts(3), shop.starts(4))


def test_rollback_ends_a_deployment_after_its_migration(shop):
    with shop.migrating(2) as deployment:
        rollback = shop.waiting("rollback --to 1 shop")
    rollback.communicate()
    assert (1, 0, ["migrate"]) == (deployment.returncode, rollback.returncode, shop.starts(2))
    assert "cancelled by a rollback" in deployment.output


def test_removal_waits_for_the_migration(shop):
    with shop.migrating(2):
        removal = shop.waiting("rm shop")
    removal.communicate()
    assert 0 == removal.returncode


def test_usage_error_leaves_nothing_to_undo(shop):
    deploy = shop.write(2)
    for line in ("deploy --timeout 15min", "deploy --nmae shop"):
        shop.run(deploy)
        shop.run(line, 2)
        assert "nothing to undo" in " ".join(shop.run("rollback shop", 1).split())
    shop.run(deploy)
    assert "Rolled back" in shop.run("rollback shop")


def test_refused_update_leaves_nothing_to_undo(node, shop):
    shop.run(shop.write(2))
    processes = node.running()
    assert node.ctl("service", "update", "--secret-add", "missing", "shop_web").returncode
    for name in ("web", "shop"):
        assert "nothing to undo" in " ".join(shop.run(f"rollback {name}", 1).split())
    assert processes == node.running()
