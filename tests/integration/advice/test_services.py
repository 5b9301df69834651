"""Follow the advice in the messages about services."""

import pytest

from tests.integration.advice.steps import (
    create,
    ctl,
    refusal,
    variables,
    wait_output,
    wait_replicas,
)
from tests.support.manual.advice import follow
from tests.support.nodes.cluster import wait


def test_host_process_without_a_command(node):
    error = refusal(node, "service create --name=bare host")
    follow(node, error, "swarmctl service create --name", "1000", COMMAND="sleep")
    wait_replicas(node, "bare", "1/1")


def test_commands_of_other_process_managers(node):
    arguments = ("--name=run", "--detach", "host", "sleep", "1000")
    follow(node, refusal(node, "run"), "swarmctl service create", *arguments)
    wait_replicas(node, "run", "1/1")
    assert "run " in follow(node, refusal(node, "ls"), "swarmctl status")
    follow(node, refusal(node, "service delete run"), "swarmctl service rm", "run")
    assert "not found" in refusal(node, "service ps run")


def test_stopped_service(node):
    create(node, "stopped", "--env=WORD=hello")
    ctl(node, "service stop stopped")
    error = refusal(node, "exec stopped true")
    assert "WORD=hello" in follow(node, error, "swarmd exec --one-off", COMMAND="env")
    follow(node, refusal(node, "service restart stopped"), "swarmd start")
    wait_replicas(node, "stopped", "1/1")


def test_completed_job(node, tmp_path):
    runs = tmp_path / "runs"
    ctl(node, f"service create --name=job --mode=replicated-job host sh -c 'echo run >>{runs}'")
    follow(node, ctl(node, "service start job"), "swarmd restart")
    follow(node, refusal(node, "service restart job.0"), "swarmctl service run")
    assert runs.read_text().split() == ["run"] * 3


def test_running_a_service_that_is_not_a_job(node):
    create(node, "daemon")
    before = ctl(node, "service ps -q -f desired-state=running daemon")
    follow(node, refusal(node, "service run daemon"), "swarmd restart")
    assert ctl(node, "service ps -q -f desired-state=running daemon") not in ("", before)


def test_reload_without_a_signal(node, tmp_path):
    script = f"trap 'touch reloaded' HUP; cd {tmp_path}; touch up; while :; do sleep 0.1; done"
    create(node, "reload", script=script)
    wait((tmp_path / "up").exists, "the signal handler")
    error = refusal(node, "service reload reload")
    follow(node, error, "swarmctl service update --reload-signal", SIGNAL="HUP")
    ctl(node, "service reload reload")
    wait((tmp_path / "reloaded").exists, "the reload")


@pytest.mark.parametrize("promote", [True, False])
def test_update_during_a_canary(node, promote):
    name = f"canary-{promote}"
    create(node, name, "--replicas=2 --env=V=1")
    ctl(node, f"service update --canary=1 --env-add=V=2 {name}")
    error = refusal(node, f"service update --env-add=V=3 {name}")
    if promote:
        follow(node, error, "swarmctl service promote")
    else:
        follow(node, error, "swarmctl service rollback")
    assert variables(node, name) == f'["V={1 + promote}"]'
    ctl(node, f"service update --env-add=V=3 {name}")


@pytest.mark.parametrize("retry", [True, False])
def test_failed_update(node, tmp_path, retry):
    name, directory = f"failed-{retry}", tmp_path / "missing"
    create(node, name)
    error = refusal(node, f"service update --update-monitor=1s --workdir={directory} {name}")
    assert str(directory) in follow(node, error, "swarmctl explain")
    if retry:
        directory.mkdir()
        follow(node, error, "swarmctl service update --force")
    else:
        follow(node, error, "swarmctl service rollback")
    wait_replicas(node, name, "1/1")


def test_rollback_after_an_automatic_rollback(node):
    create(node, "undo", "--env=V=1")
    ctl(node, "service update --env-add=V=2 undo")
    flags = "--update-failure-action=rollback", "--workdir=/no/such/directory"
    assert node.ctl("service", "update", *flags, "undo").returncode == 1
    error = refusal(node, "service rollback undo")
    assert "\n1 " in follow(node, error, "swarmctl service history")
    follow(node, error, "swarmd rollback --to")
    assert variables(node, "undo") == '["V=1"]'


def test_suspended_restarts(node, tmp_path):
    script = f"test -e {tmp_path}/fixed && exec sleep 1000"
    create(
        node, "held", "--detach --replicas=3 --restart-delay=10ms --restart-max-delay=1h", script
    )
    listing = wait_output(node, "service ps held", "service resume held")
    (tmp_path / "fixed").touch()
    follow(node, listing, "swarmctl service resume")
    wait_replicas(node, "held", "3/3")


def test_missing_node_label(node):
    output = create(node, "zoned", "--detach --constraint=node.labels.zone==a")
    follow(node, output, "swarmctl node update --label-add", NODE="one")
    wait_replicas(node, "zoned", "1/1")


def test_draining_the_only_node(node):
    create(node, "drained", "--drain-timeout=0")
    output = ctl(node, "node drain one")
    wait_replicas(node, "drained", "0/1")
    follow(node, output, "swarmctl node activate")
    wait_replicas(node, "drained", "1/1")


def test_disabled_exec(node):
    create(node, "shell")
    ctl(node, "cluster update --exec=disabled")
    follow(node, refusal(node, "exec shell echo hello"), "swarmctl cluster update --exec")
    assert node.ctl_process("exec", "shell", "echo", "hello").stdout == "hello\n"


def test_secret_with_a_driver_and_secret_that_exists(node, tmp_path):
    error = refusal(node, "secret create --driver=vault key")
    follow(node, error, "swarmctl secret create", stdin="old", NAME="key")
    create(node, "reader", "--secret-env=KEY=key", f"echo $KEY >>{tmp_path}/seen; exec sleep 1000")
    file = tmp_path / "key"
    file.write_text("older")
    ctl(node, f"secret update key {file}")
    file.write_text("new")
    follow(node, refusal(node, f"secret create key {file}"), "swarmctl secret update", file)
    wait(lambda: (tmp_path / "seen").read_text().endswith("new\n"), "the new value")
