"""Deployments through swarmctl on a real node: the lock, exit statuses, advice and JSON output."""

import json
import re
import signal

import pytest
import yaml

from tests.integration.deployments.stacks import ctl, served, spawn, until_released, write_release
from tests.support.nodes.cluster import RealNode, wait

pytestmark = pytest.mark.timeout(300)


@pytest.fixture(scope="module")
def node():
    with RealNode("--hostname=one") as node:
        node.run()
        yield node


def test_failed_first_migration_is_reported_with_its_output(node, tmp_path):
    deploy = write_release(tmp_path, 1, "test -e ready || { echo no database; exit 3; }")
    stderr = ctl(node, f"{deploy} first", 1).stderr
    assert "exited with 3\n  | no database\nThe deployment of first failed\n" in stderr
    assert "swarmctl stack deploy -c FILE first" in stderr
    assert "service rm" not in stderr
    assert "swarmd rm" not in stderr
    assert "stack rollback" not in stderr
    (tmp_path / "ready").touch()
    assert "Retrying service first_migrate" in ctl(node, f"{deploy} first").stdout
    wait((tmp_path / "served").exists, "web")


def test_advice_after_a_failed_migration_recovers(node, tmp_path):
    ctl(node, f"{write_release(tmp_path, 1)} advice")
    failed = ctl(node, f"{write_release(tmp_path, 2, 'false')} --format json advice", 1)
    result = json.loads(failed.stdout)
    assert ("failed", "advice_migrate") == (result["State"], result["Failures"][0]["Service"])
    assert result == json.loads(
        ctl(node, f"deployment inspect --format json {result['ID']}").stdout
    )
    ctl(node, result["Advice"][0].removeprefix("swarmctl "))
    history = ctl(node, "stack history --format {{.Outcome}} advice").stdout
    assert (["succeeded", "failed", "succeeded"], ["1"]) == (history.split(), served(tmp_path))
    assert "nothing to undo" in ctl(node, "stack rollback advice", 1).stderr


def test_second_deployment_waits_for_the_migration_of_the_first(node, tmp_path):
    first = write_release(tmp_path, 1, until_released("touch finished"))
    ctl(node, f"{first} --detach queue")
    wait((tmp_path / "started").exists, "the migration")
    second = write_release(tmp_path, 2, "test -e finished")
    refusal = ctl(node, f"{second} --lock-timeout 0 queue", 1).stderr
    assert "the deployment of queue that " in refusal
    assert " on one started " in refusal
    with spawn(node, f"{second} queue") as client:
        try:
            assert any(line.startswith("Waiting: the deployment") for line in client.stderr)
        finally:
            (tmp_path / "released").touch()
        assert 0 == client.wait()
    assert ["succeeded"] * 2 == ctl(node, "deployment ls --format {{.State}} queue").stdout.split()
    wait(lambda: served(tmp_path)[-1] == "2", "the second release")


def test_stack_is_rolled_back_after_the_client_is_killed(node, tmp_path):
    ctl(node, f"{write_release(tmp_path, 1)} killed")
    deploy = write_release(tmp_path, 2, until_released("echo bad column; seq 11; exit 4"))
    with spawn(node, f"{deploy} --rollback-on-failure killed") as client:
        try:
            wait((tmp_path / "started").exists, "the migration")
        finally:
            client.kill()
    (tmp_path / "released").touch()
    for _ in range(2):
        stderr = ctl(node, "deployment attach killed", 1).stderr
        assert "exited with 4\n  | bad column\n" in stderr
        assert "The deployment of killed failed, and it is back at revision 1" in stderr
    assert ["1"] == served(tmp_path)
    ctl(node, f"{write_release(tmp_path, 3)} --lock-timeout 0 killed")
    assert "The deployment of killed succeeded" in ctl(node, "deployment attach killed").stdout


def deploy_second_release_without_client(node, directory, stack, signum=signal.SIGKILL):
    ctl(node, f"{write_release(directory, 1)} {stack}")
    with spawn(node, f"{write_release(directory, 2, until_released('true'))} {stack}") as client:
        try:
            wait((directory / "started").exists, "the migration")
        finally:
            client.send_signal(signum)
    (directory / "released").touch()
    ctl(node, f"deployment attach {stack}")


def deployed_version(node, stack):
    return re.findall(r"V=\d", ctl(node, f"service inspect {stack}_web").stdout)


@pytest.mark.parametrize("signum", [signal.SIGKILL, signal.SIGTERM])
def test_rollback_undoes_a_release_whose_client_was_killed(node, tmp_path, signum):
    stack = signum.name.lower()
    deploy_second_release_without_client(node, tmp_path, stack, signum)
    ctl(node, f"stack rollback {stack}")
    assert ["V=1"] == deployed_version(node, stack)
    ctl(node, f"stack rollback {stack}")
    assert ["V=2"] == deployed_version(node, stack)


def test_rollback_after_an_invalid_command_keeps_the_release_of_a_killed_client(node, tmp_path):
    deploy_second_release_without_client(node, tmp_path, "typo")
    ctl(node, f"{write_release(tmp_path, 3)} --no-such-flag typo", 2)
    assert "stays at revision 2" in ctl(node, "stack rollback typo", 1).stderr
    assert ["V=2"] == deployed_version(node, "typo")


def test_rollback_undoes_nothing_if_the_client_was_killed_before_its_changes(node, tmp_path):
    deploy_second_release_without_client(node, tmp_path, "early")
    for name in ("started", "released"):
        (tmp_path / name).unlink()
    ctl(node, "service run --detach early_migrate")
    wait((tmp_path / "started").exists, "the migration")
    with spawn(node, f"{write_release(tmp_path, 3)} early") as client:
        try:
            assert any(line.startswith("Waiting: early_migrate") for line in client.stderr)
        finally:
            client.kill()
    (tmp_path / "released").touch()
    assert "stays at revision 2" in ctl(node, "stack rollback early", 1).stderr
    assert ["V=2"] == deployed_version(node, "early")


def test_detached_deployment_has_a_timeout_and_json_output_can_be_quiet(node, tmp_path):
    deploy = write_release(tmp_path, 1, "sleep 1000")
    assert "" == ctl(node, f"{deploy} --detach --timeout 1 -q --format json late").stderr
    result = ctl(node, "deployment attach -q --format json late", 1)
    assert "not converged after 1 s" in json.loads(result.stdout)["Cause"]
    assert "Creating" not in result.stderr


def test_cancelled_deployment_keeps_its_migration_until_it_is_stopped(node, tmp_path):
    ctl(node, f"{write_release(tmp_path, 1, until_released('true'))} --detach hung")
    wait((tmp_path / "started").exists, "the migration")
    ctl(node, "deployment cancel hung")
    assert "cancelled by" in ctl(node, "deployment attach hung", 1).stderr
    deploy = f"{write_release(tmp_path, 2)} --lock-timeout 0 hung"
    assert "interrupt it with `swarmd stop hung_migrate`" in ctl(node, deploy, 1).stderr
    ctl(node, "service stop hung_migrate")
    assert "undoes the manual stop of hung_migrate" in ctl(node, deploy).stderr


def test_secret_update_fails_if_a_service_fails_with_the_new_version(node, tmp_path):
    (secret := tmp_path / "secret").write_text("right")
    (script := tmp_path / "run").write_text(
        'grep -q right "$CREDENTIALS_DIRECTORY/pass" && exec sleep 1000; echo denied; exit 5'
    )
    ctl(node, f"secret create pass {secret}")
    flags = "--secret pass --update-monitor 60s --rollback-monitor 100ms"
    service_id = ctl(
        node, f"service create -d --name login {flags} host sh {script}"
    ).stdout.strip()
    node.wait_running(service_id, 1)
    secret.write_text("wrong")
    result = ctl(node, f"secret update pass {secret}", 1)
    assert "pass.2 is used by login\n" in result.stderr
    assert "exited with 5\n  | denied\n" in result.stderr
    assert "swarmctl service rollback login" in result.stderr
    assert result.stdout == ctl(node, "secret inspect --format {{.ID}} pass.2").stdout


def test_stack_over_the_usual_message_limit_is_a_stored_deployment(node, tmp_path):
    (tmp_path / "env").write_text("".join(f"V{number}={'x' * 50_000}\n" for number in range(2)))
    service = {"image": "host", "command": "true", "env_file": "env", "deploy": {"replicas": 0}}
    file = tmp_path / "large.json"
    file.write_text(json.dumps({"services": {f"s{number}": service for number in range(45)}}))
    ctl(node, f"stack deploy -c {file} large")
    assert "large" in ctl(node, "deployment ls").stdout
    assert 45 == len(ctl(node, "stack services -q large").stdout.split())

    file.write_text(json.dumps({"services": {f"s{number}": service for number in range(340)}}))
    assert "more than 32 MiB: split" in ctl(node, f"stack deploy -c {file} large", 1).stderr

    # With three bytes for each character, the specs reach their limit before the project does.
    service = {"image": "host", "command": ["true", *["€" * 17_000] * 2]}
    file.write_text(yaml.dump({"services": {f"s{number}": service for number in range(340)}}))
    assert "the limit is 32 MiB" in ctl(node, f"stack deploy -c {file} large", 1).stderr
    ctl(node, "stack rm large")


def test_rollback_after_a_client_error_changes_nothing(node, tmp_path):
    ctl(node, f"{write_release(tmp_path, 1)} safe")
    deploy = write_release(tmp_path, 2)
    (tmp_path / "bad.yml").write_text("services: [")
    for flags, status in ((f"-c {tmp_path}/bad.yml", 1), ("-c", 2)):
        ctl(node, f"{deploy} safe")
        ctl(node, f"stack deploy {flags} safe", status)
        assert "`swarmd rollback --to 1 safe`" in ctl(node, "stack rollback safe", 1).stderr
        assert ["1", "2"] == served(tmp_path)
    ctl(node, "stack rollback --to 1 safe")
    wait(lambda: served(tmp_path)[-1] == "1", "the first release")


def test_stale_file_does_not_undo_a_rotation(node, tmp_path):
    for name in ("old", "new"):
        (tmp_path / name).write_text(name)
    web = {"image": "host", "command": "true", "secrets": ["key"], "deploy": {"replicas": 0}}
    file = tmp_path / "stack.json"
    file.write_text(json.dumps({"services": {"web": web}, "secrets": {"key": {"file": "old"}}}))
    ctl(node, f"stack deploy -c {file} stale")
    ctl(node, f"secret update stale_key {tmp_path}/new")
    for flag in ("--dry-run", ""):
        result = ctl(node, f"stack deploy {flag} -c {file} stale")
        assert "has a superseded value, so the stack keeps stale_key.2" in result.stderr
        assert "Unchanged service stale_web" in result.stdout
