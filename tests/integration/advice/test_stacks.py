"""Follow the advice in the messages about stacks and deployments."""

import pytest

from swarmd.ctl import deployment_calls
from tests.integration.advice.steps import ctl, refusal, variables, wait_replicas
from tests.integration.deployments.stacks import served, spawn, write_release
from tests.support.manual.advice import follow
from tests.support.nodes.cluster import RealNode, wait


def wait_served(directory, version):
    wait(lambda: served(directory)[-1] == str(version), f"version {version}")


def test_stack_name_in_a_service_command(node, tmp_path):
    ctl(node, f"{write_release(tmp_path, 1)} named")
    error = refusal(node, "service inspect named")
    assert "named_web" in follow(node, error, "swarmctl stack services")
    assert "named_web.1" in follow(node, refusal(node, "service ps named"), "swarmctl stack ps")
    follow(node, refusal(node, "service stop named"), "swarmd stop")
    wait_replicas(node, "named_web", "0/")
    follow(node, refusal(node, "stack restart named"), "swarmd start")
    wait_replicas(node, "named_web", "1/1")
    follow(node, refusal(node, "service rm named"), "swarmd rm")
    assert "named_web" not in ctl(node, "service ls")


def test_rotation_after_a_failed_deployment(node, tmp_path):
    key, secret = tmp_path / "key", tmp_path / "secret.yml"
    key.write_text("old")
    secret.write_text("secrets: {key: {file: key}}\nservices: {web: {secrets: [key]}}")
    ctl(node, f"{write_release(tmp_path, 1)} -c {secret} keyed")
    refusal(node, f"{write_release(tmp_path, 2, migration='false')} -c {secret} keyed")
    key.write_text("new")
    follow(node, refusal(node, f"secret update keyed_key {key}"), "swarmd rollback")
    ctl(node, f"secret update keyed_key {key}")


def test_failed_migration(node, tmp_path):
    ctl(node, f"{write_release(tmp_path, 1)} shop")
    deploy = write_release(tmp_path, 2, migration="test -e fixed")
    error = refusal(node, f"{deploy} shop")
    follow(node, error, "swarmctl stack rollback")
    assert variables(node, "shop_web") == '["PYTHONUNBUFFERED=1","V=1"]'
    (tmp_path / "fixed").touch()
    follow(node, error, "swarmctl stack deploy -c", FILE=deploy.split()[-1])
    wait_served(tmp_path, 2)


def test_failed_rollback(node, tmp_path):
    old, moved = tmp_path / "old", tmp_path / "moved"
    old.mkdir()
    ctl(node, f"{write_release(old, 1)} back")
    refusal(node, f"{write_release(tmp_path, 2, command=['true'])} back")
    old.rename(moved)
    assert "\n1 " in follow(node, refusal(node, "stack rollback back"), "swarmctl stack history")
    old.touch()
    error = refusal(node, "stack rollback back")
    assert "\n1 " in follow(node, error, "swarmctl stack history")
    old.unlink()
    moved.rename(old)
    follow(node, error, "swarmctl stack rollback --to")
    wait(lambda: served(old)[:2] == ["1", "1"], "the old version")


@pytest.mark.timeout(120)
def test_deployment_behind_another_one(node, tmp_path):
    endless = write_release(tmp_path, 1, migration="touch started; exec sleep 1000")
    with spawn(node, f"{endless} busy") as first:
        wait((tmp_path / "started").exists, "the first migration")
        with spawn(node, f"{write_release(tmp_path, 2)} busy") as second:
            try:
                notice = next(line for line in second.stderr if "deployment cancel" in line)
                follow(node, notice, "swarmctl deployment cancel")
                notice = next(line for line in second.stderr if "swarmd stop" in line)
                follow(node, notice, "swarmd stop")
                assert second.wait() == 0, second.stderr.read()
            finally:
                first.kill()
                second.kill()
    wait_served(tmp_path, 2)


def test_deployment_without_a_leader(tmp_path, monkeypatch):
    monkeypatch.setattr(deployment_calls, "RECONNECT_SECONDS", 0.1)
    with RealNode() as node:
        node.run()
        crash = f"kill -KILL {node.pid}; until [ -e finish ]; do sleep 0.1; done"
        error = refusal(node, f"{write_release(tmp_path, 1, migration=crash)} shop")
        wait(lambda: not node.is_locked(), "the node's processes to exit")
        node.run()
        (tmp_path / "finish").touch()
        follow(node, error, "swarmctl deployment attach")
        wait_replicas(node, "shop_web", "1/1")
