"""History, rollbacks, dry runs and canaries through swarmctl and the Engine API of a real node."""

import contextlib
import json
import os
import signal

import docker
import pytest

from tests.integration.deployments.listings import services, versions
from tests.integration.deployments.stacks import ctl
from tests.support.nodes.cluster import RealNode, wait

pytestmark = pytest.mark.timeout(300)
# The monitor period of a broken release must outlast any pause of the test machine.
COMPOSE = """
x-quick: &quick {monitor: 100ms}
services:
  migrate:
    image: host
    command: [sh, -c, '%(migrate)s']
    deploy: {mode: replicated-job, restart_policy: {condition: none}}
  web:
    image: host
    command: [sh, -c, '%(web)s; cat $$CREDENTIALS_DIRECTORY/key; echo; exec sleep 1000']
    environment: {TOKEN: private-%(version)s}
    secrets: [key]
    configs: [site]
    depends_on: {migrate: {condition: service_completed_successfully}}
    deploy: {replicas: %(replicas)s, update_config: {monitor: %(monitor)s}, rollback_config: *quick}
  %(helper)s:
    image: host
    command: sleep 1000
    deploy: {update_config: *quick}
secrets: {key: {file: ./key.txt}}
configs: {site: {file: ./site.txt}}
"""
DEFAULTS = {"migrate": "true", "web": "true", "replicas": 2, "monitor": "100ms", "helper": "worker"}
QUICK = "--update-monitor 100ms --rollback-monitor 100ms"


@pytest.fixture(scope="module")
def node():
    with RealNode("--hostname=one") as node:
        node.run()
        yield node


@pytest.fixture
def own_node():
    with RealNode("--hostname=one") as node:
        node.run()
        yield node


def deploy(node, directory, flags, version, status=0, **settings):
    (directory / "key.txt").write_text(f"private-key-{version}")
    (directory / "site.txt").write_text(f"site-{version}")
    (directory / "stack.yml").write_text(COMPOSE % (DEFAULTS | settings | {"version": version}))
    return ctl(node, f"stack deploy -c {directory}/stack.yml --prune {flags}", status)


def history(node, command):
    return [json.loads(line) for line in ctl(node, f"{command} --format json").stdout.splitlines()]


def test_stack_is_previewed_deployed_and_rolled_back(node, tmp_path):
    deploy(node, tmp_path, "shop", 1)
    before = services(node, "shop"), ctl(node, "secret ls -q").stdout
    plan = deploy(node, tmp_path, "--dry-run shop", 2, helper="cache", replicas=3).stdout
    assert before == (services(node, "shop"), ctl(node, "secret ls -q").stdout)
    assert "private" not in plan
    assert {
        "Would remove service shop_worker",
        "Would create secret shop_key.2: its data has changed",
        "Would create service shop_cache",
        "Unchanged service shop_migrate",
        "  ~ env TOKEN: (hidden)",
        "  ~ secret key: shop_key -> shop_key.2",
        "  Replaces 2 replicas: shop_web.1 on one, shop_web.2 on one",
        "  Adds 1 replica",
    } <= set(plan.splitlines())
    assert "Would" not in deploy(node, tmp_path, "--dry-run shop", 1).stdout

    deploy(node, tmp_path, "shop", 2, helper="cache")
    ctl(node, "service restart shop_web")
    assert "shop_web keeps secret shop_key.2" in ctl(node, "stack rollback shop").stderr
    assert {"shop_migrate", "shop_web", "shop_worker"} == services(node, "shop").keys()
    assert ["TOKEN=private-1"] * 2 == versions(node, services(node, "shop")["shop_web"].id)
    for task_id in node.running(services(node, "shop")["shop_web"].id):
        log = node.state_dir / "tasks" / task_id / "stdout.log"
        wait(lambda log=log: log.exists() and "private-key-2" in log.read_text(), "the new secret")
    revisions = history(node, "stack history shop")
    assert ["create", "update", "stack rollback to 1"] == [row["Action"] for row in revisions]
    assert revisions[1]["Changes"].startswith("cache: added; web: env TOKEN")
    assert revisions[1]["Author"].endswith(" on one")


@pytest.mark.parametrize(
    ("name", "broken"),
    [
        ("job", {"migrate": "exit 3"}),
        ("late", {"migrate": "sleep 1", "web": "exit 3", "monitor": "60s"}),
    ],
    ids=["migration", "dependent"],
)
def test_failed_deployment_is_rolled_back(node, tmp_path, name, broken):
    deploy(node, tmp_path, name, 1)
    before = services(node, name)
    result = deploy(
        node, tmp_path, f"--rollback-on-failure {name}", 2, 1, helper="cache", replicas=3, **broken
    )
    assert "exited with 3" in result.stderr
    assert f"The deployment of {name} failed, and it is back at revision 1" in result.stderr
    after = services(node, name)
    assert {key: item.spec for key, item in before.items()} == {
        key: item.spec for key, item in after.items()
    }
    assert ["TOKEN=private-1"] * 2 == versions(node, after[f"{name}_web"].id)


def test_deployment_succeeds_if_an_unchanged_service_was_rolled_back(node, tmp_path):
    file = tmp_path / "stack.yml"
    for seconds in (1000, 2000, 1000):
        quick = {"update_config": {"monitor": "100ms"}, "rollback_config": {"monitor": "100ms"}}
        service = {"image": "host", "command": f"sleep {seconds}", "deploy": quick}
        file.write_text(json.dumps({"services": {"web": service}}))
        ctl(node, f"stack deploy -c {file} again")
        if seconds == 2000:
            ctl(node, "stack rollback again")


def test_canary_waits_for_promotion_across_a_manager_restart(node):
    create = f"service create --name canary --replicas 3 -e V=1 {QUICK} host sleep 1000"
    service_id = ctl(node, create).stdout.strip()
    ctl(node, "service update --canary 1 -e V=2 canary")
    pid = node.worker_pid("manager")
    os.kill(pid, signal.SIGKILL)
    node.wait_ready(without=pid)
    ctl(node, "service scale canary=4")
    assert ["V=1", "V=1", "V=1", "V=2"] == versions(node, service_id)
    assert "has a canary update" in ctl(node, "service restart canary", 1).stderr
    ctl(node, "service promote canary")
    assert ["V=2"] * 4 == versions(node, service_id)


def test_history_includes_docker_clients_and_survives_a_restore(own_node, tmp_path):
    node = own_node
    ctl(node, f"service create --name api -e V=1 {QUICK} host sleep 1000")
    path = ctl(node, "context").stdout.strip().partition("unix://")[2].strip("'")
    with contextlib.closing(docker.APIClient(f"unix://{path}", version="1.41")) as client:
        service = client.inspect_service("api", insert_defaults=True)
        template = service["Spec"]["TaskTemplate"]
        template["ContainerSpec"]["Env"] = ["V=2"]
        version = service["Version"]["Index"]
        client.update_service("api", version, task_template=template, fetch_current_spec=True)
    wait(lambda: versions(node, service["ID"]) == ["V=2"], "the update")
    node.settled(service["ID"])
    ctl(node, "service restart api")
    first, second = history(node, "service history api")
    assert ("env V", True) == (second["Changes"], "(Docker API) on one" in second["Author"])

    passphrase, backup = tmp_path / "passphrase", tmp_path / "backup"
    passphrase.write_text("correct horse battery staple\n")
    ctl(node, f"backup --passphrase-file {passphrase} {backup}")
    node.kill_all()
    with RealNode() as other:
        result = other.swarmd("restore", "--passphrase-file", str(passphrase), str(backup))
        assert 0 == result.returncode, result.stderr
        other.run()
        restored = history(other, "service history api")
        assert [first["Time"], second["Time"]] == [row["Time"] for row in restored]
        assert "to revision 1" in ctl(other, "service rollback -d api").stderr
        service_id = services(other, "api")["api"].id
        wait(lambda: versions(other, service_id) == ["V=1"], "the first revision")
