"""Secrets as variables of host processes, on a real node."""

import os
import signal
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.nodes.cluster import RealNode, wait

pytestmark = pytest.mark.timeout(200)
URL = "postgres://app:canary-41f7@db/app"
DOTENV = b'# app\r\nexport KEY="canary-9c2e\\n\x01\xc3\xa9" # note\r\nMODE=file\r\nURL=file\r\n'
VARIABLES = {"URL": URL, "KEY": "canary-9c2e\n\x01é", "MODE": "spec"}
STACK = """
services:
  web:
    image: host
    command: [sleep, "1000"]
    network_mode: host
    environment: {MODE: spec, URL: spec}
    healthcheck: {test: 'test -n "$$KEY"', interval: 200ms, retries: 1}
    deploy: {update_config: {monitor: 1ms}}
    x-swarmd: {secret_env: {URL: db}, secret_env_file: app, reload_signal: CONT}
secrets:
  db: {environment: TEST_DATABASE_URL}
  app: {file: app.env}
"""


@pytest.fixture(scope="module")
def node() -> Iterator[RealNode]:
    with RealNode() as started:
        started.start()
        yield started


def ctl(node: RealNode, line: str, *args: str) -> str:
    run = node.ctl_process if line.startswith("exec") else node.ctl
    result = run(*line.split(), *args)
    assert 0 == result.returncode, result.stderr
    return result.stdout


def write(node: RealNode, name: str, data: bytes) -> str:
    (node.root / name).write_bytes(data)
    return str(node.root / name)


def deploy(node: RealNode, name: str, url: str = URL) -> str:
    """Deploy the stack, and return the ID of its service."""
    write(node, "app.env", DOTENV)
    variables = write(node, "ci.env", f"TEST_DATABASE_URL='{url}\n'".encode())
    file = write(node, "compose.yml", STACK.encode())
    ctl(node, f"stack deploy -c {file} --env-file {variables} {name}")
    return ctl(node, f"service inspect {name}_web --format", "{{.ID}}").strip()


def select(environment: str) -> dict[str, str]:
    pairs = (entry.partition("=")[::2] for entry in environment.split("\0"))
    return {name: value for name, value in pairs if name in VARIABLES}


def only_pid(node: RealNode, service_id: str) -> int:
    [pid] = node.running(service_id).values()
    return pid


def variables_of(node: RealNode, service_id: str) -> dict[str, str]:
    environment = Path(f"/proc/{only_pid(node, service_id)}/environ")
    wait(environment.read_text, "the end of the exec")  # It is empty until then.
    return select(environment.read_text())


def test_variables_reach_every_process_and_no_listing_or_file(node):
    service_id = deploy(node, "shop")
    assert VARIABLES == variables_of(node, service_id)
    assert VARIABLES == select(ctl(node, "exec --one-off shop_web env -0"))

    first = only_pid(node, service_id)
    os.kill(first, signal.SIGKILL)
    wait(lambda: set(node.running(service_id).values()) - {first}, "the restart")
    assert VARIABLES == variables_of(node, service_id)

    second, agent = only_pid(node, service_id), node.worker_pid("agent")
    os.kill(agent, signal.SIGKILL)
    node.wait_ready(without=agent)
    assert VARIABLES == select(ctl(node, "exec shop_web env -0"))
    assert second == only_pid(node, service_id)

    listings = ("service inspect", "service ps --no-trunc", "service history")
    assert "canary" not in "".join(ctl(node, f"{command} shop_web") for command in listings)
    files = [path for path in node.state_dir.rglob("*") if path.is_file()]
    assert files
    assert [] == [path for path in files if b"canary" in path.read_bytes()]
    ctl(node, "stack rm shop")


def test_rotation_replaces_the_task_despite_a_reload_signal(node):
    service_id = deploy(node, "blog")
    changed = write(node, "ci.env", b"TEST_DATABASE_URL=planned")
    plan = ctl(node, f"stack deploy -c {node.root}/compose.yml --env-file {changed} --dry-run blog")
    assert "Replaces 1 replica" in plan
    deploy(node, "blog", "deployed")
    assert "deployed" == variables_of(node, service_id)["URL"]
    ctl(node, "secret update blog_db", write(node, "value", b"rotated\r\n"))
    assert "rotated" == variables_of(node, service_id)["URL"]

    result = node.ctl("secret", "update", "blog_app", write(node, "value", b"A=1\nKEY='canary"))
    assert 1 == result.returncode
    assert "secret blog_app, line 2: expected NAME=value" in result.stderr
    assert "canary" not in result.stderr
    assert "blog_app.2" not in ctl(node, "secret ls")
    ctl(node, "stack rm blog")


def test_template_follows_the_secret_that_it_includes(node):
    ctl(node, "secret create password", write(node, "value", b"old"))
    template = write(node, "value", b'db:{{secret "password"}}')
    ctl(node, "secret create --template-driver golang url", template)
    flags = "-q --update-monitor 1ms --reload-signal CONT --secret password --secret-env URL=url"
    service_id = ctl(node, f"service create {flags} host sleep 1000").strip()
    ctl(node, "secret update password", write(node, "value", b"new"))
    assert {"URL": "db:new"} == variables_of(node, service_id)
    node.remove_service(service_id)


def test_setup_command_gets_only_the_named_variables(node, tmp_path):
    ctl(node, "secret create build", write(node, "value", b"A=1\nB=2"))
    (tmp_path / "code").touch()
    flags = f"-q --update-monitor 1ms --secret-env-file build --artifact {tmp_path}"
    flags += " --artifact-setup-env A"
    setup = "--artifact-setup=echo $A $B $(ls -A $CREDENTIALS_DIRECTORY) >seen"
    service_id = ctl(node, f"service create {flags}", setup, "host", "sleep", "1000").strip()
    assert "1\n" == Path(f"/proc/{only_pid(node, service_id)}/cwd/seen").read_text()
    node.remove_service(service_id)


def test_flags_add_and_remove_the_references(node):
    ctl(node, "secret create db", write(node, "value", URL.encode()))
    ctl(node, "secret create binary", write(node, "value", b"canary\0"))
    result = node.ctl("service", "create", "--secret-env", "URL=binary", "host", "true")
    assert "secret binary, line 1: a variable cannot contain a NUL byte" in result.stderr

    flags = "-q --name api --update-monitor 1ms --secret db --secret-env URL=db"
    service_id = ctl(node, f"service create {flags} host sleep 1000").strip()
    assert ".swarmd-env\ndb\n" == ctl(node, "exec api sh -c", "ls -A $CREDENTIALS_DIRECTORY")
    ctl(node, "service update -q --secret-rm db --secret-env MODE=db api")
    assert {"MODE": URL} == variables_of(node, service_id)
    assert "in use" in node.ctl("secret", "rm", "db").stderr
    ctl(node, "service update -q --secret-env= api")
    assert {} == variables_of(node, service_id)
    ctl(node, "secret rm db")
    node.remove_service(service_id)


def test_error_hides_a_value_that_a_health_check_prints(node):
    ctl(node, "secret create token", write(node, "value", b"canary-one\ncanary-two"))
    flags = "-d --name leaky --secret-env A=token --restart-condition none --health-retries 1"
    check = '--health-cmd=echo "got $A"; false'
    arguments = (check, "--health-interval=100ms", "host", "sleep", "1000")
    service_id = ctl(node, f"service create {flags}", *arguments).strip()
    wait(lambda: any("got" in task.status.err for task in node.tasks(service_id)), "the failure")
    assert "canary" not in ctl(node, "service ps --no-trunc leaky") + node.log
    node.remove_service(service_id)


def test_error_hides_a_search_path_from_a_secret(node):
    ctl(node, "secret create path", write(node, "value", b"/canary"))
    result = node.ctl("service", "create", "--secret-env", "PATH=path", "host", "true")
    assert "true is not found in $PATH" in result.stdout + result.stderr
    node.remove_service(result.stdout.split()[0])
