"""What viewers, operators and admins can do with swarmctl, as real Unix users."""

import json
import subprocess
import sys

import pytest

from swarmd import api
from swarmd.config import user_socket
from tests.support.nodes.cluster import RealNode, wait
from tests.support.nodes.sandbox import ctl
from tests.support.nodes.unix_users import User, open_to_users
from tests.support.paths import ROOT

PASSWORD = "correct-horse"
STACK = """
services:
  web:
    image: host
    command: [sh, -c, 'echo hello from STACK; exec sleep 1000', PASSWORD]
    environment: {DB_PASSWORD: PASSWORD, RELEASE: "NUMBER"}
    deploy: {update_config: {monitor: 1ms}, rollback_config: {monitor: 1ms}}
"""


def deploy(node, stack: str, release: int) -> None:
    text = STACK.replace("STACK", stack).replace("NUMBER", str(release))
    path = node.root / "compose.yml"
    path.write_text(
        text.replace(": PASSWORD", f": {PASSWORD}").replace(" PASSWORD", f" {PASSWORD}")
    )
    ctl(node, "stack", "deploy", "-c", str(path), stack)


@pytest.fixture(scope="module", autouse=True)
def stacks(node):
    deploy(node, "shop", 1)
    deploy(node, "bank", 1)


def stored(node, name: str) -> api.Service:
    request = api.ListServicesRequest(filters={"names": [name]})
    (service,) = node.call("ListServices", request).services
    return service


def refusal(user: User, *args: str) -> str:
    result = user.ctl(*args)
    assert 1 == result.returncode, result.stdout
    return result.stderr


def test_user_socket_is_open_only_while_a_role_is_granted():
    with RealNode() as node:
        open_to_users(node)
        node.run()
        user, path = User(node, "games"), user_socket(node.socket)
        assert "belongs to root" in refusal(user, "service", "ls")
        user.grant("viewer")
        assert "requires a role" in refusal(User(node, "mail"), "service", "ls")
        assert 0o600 == node.socket.stat().st_mode & 0o666 & ~0o060
        user.revoke()
        wait(lambda: path.stat().st_mode & 0o777 == 0o600, "a closed socket")
        node.socket.unlink()  # root must not fall back to the user socket, where it has no role
        assert "is it running?" in node.ctl("service", "ls").stderr


def test_viewer_sees_only_its_stack_without_values(node, users):
    viewer = users[0].grant("viewer", "--stack=shop")
    commands = [
        *("service ls", "stack ls", "ps", "stats", "logs shop_web", "explain shop_web"),
        *("service inspect shop_web", "service history shop_web", "stack history shop"),
        *("deployment ls", "node ls", "cluster inspect", "network ls", "alert ls"),
    ]
    outputs = {command: viewer.output(*command.split()) for command in commands}
    assert "hello from shop" in outputs["logs shop_web"]
    assert "shop_web" in outputs["stats"]
    for command, output in outputs.items():
        assert not [text for text in ("bank", PASSWORD, "SWMTKN") if text in output], command
    assert "require the admin role" in refusal(viewer, "cluster", "join-token", "worker")
    assert "requires the operator role for stack shop" in refusal(
        viewer, "service", "restart", "shop_web"
    )


def test_operator_keeps_the_values_that_it_cannot_see(node, users):
    operator = users[0].grant("operator", "--stack=shop")
    deploy(node, "shop", 2)
    for command in (
        *("service scale shop_web=2", "service restart shop_web.1", "service restart shop_web"),
        *("service signal CONT shop_web", "service stop shop_web", "service start shop_web"),
        *("stack stop shop", "stack start shop", "stack rollback shop"),
    ):
        operator.output(*command.split())
    spec = stored(node, "shop_web").spec
    expected = [f"DB_PASSWORD={PASSWORD}", "PYTHONUNBUFFERED=1", "RELEASE=1"]
    assert expected == sorted(spec.task.container.env)
    assert 2 == spec.replicated.replicas
    assert "requires the deployer role for stack shop" in refusal(
        operator, "service", "update", "--env-add=A=b", "shop_web"
    )
    assert "requires the deployer role" in refusal(operator, "exec", "shop_web", "true")
    for name in ("shop", "shop_web"):
        assert "requires the deployer role" in refusal(operator, "rm", name)
    assert "games on " in ctl(node, "stack", "history", "shop")
    journal = ctl(node, "explain", "--last=500", "shop_web")
    assert "by games on " in journal
    assert "run `stack rollback shop`" in journal


def test_admin_role_of_a_group_can_do_everything(node, users):
    users[0].grant("viewer")
    ctl(node, "role", "grant", "admin", "--group=mail")
    assert "SWMTKN" in users[1].output("cluster", "inspect")
    assert "root\n" == users[1].output("exec", "bank_web", "id", "-un")
    users[1].output("role", "revoke", "--group=mail")
    assert "requires a role" in refusal(users[1], "node", "ls")


def test_refusals_and_grants_are_in_the_journal_of_the_node(node, users):
    viewer = users[0].grant("viewer")
    message = "games cannot remove service bank_web: requires the deployer role for stack bank"
    assert message in refusal(viewer, "service", "rm", "bank_web")
    hostname = json.loads(ctl(node, "node", "ls", "--format=json"))["Hostname"]
    wait(lambda: message in ctl(node, "explain", hostname), "the journal entry")
    assert "grant viewer of the whole cluster for user games" in ctl(node, "explain", hostname)
    assert message not in viewer.output("explain", hostname)


def test_removal_is_in_the_journal_of_the_node(node, users):
    deploy(node, "blog", 1)
    deployer = users[0].grant(
        "deployer", "--stack=blog", "--run-as=www-data", "--no-private-network"
    )
    assert "--label com.docker.stack" in refusal(deployer, "network", "create", "blog_back")
    deployer.output("service", "rm", "blog_web")
    wait(lambda: "remove service blog_web" in ctl(node, "explain", "self"), "the journal entry")


def test_revoking_a_role_ends_an_idle_log_stream(node, users):
    viewer = users[0].grant("viewer", "--stack=shop")
    command = viewer.argv(sys.executable, "-m", "swarmd.ctl", "logs", "-f", "shop_web")
    pipes = {"stdout": subprocess.PIPE, "stderr": subprocess.PIPE, "text": True}
    with subprocess.Popen(command, env=viewer.environment, cwd=ROOT, **pipes) as process:
        try:
            assert "hello from shop" in process.stdout.readline()
            viewer.revoke()
            assert "a role of games was revoked" in process.communicate(timeout=60)[1]
        finally:
            process.kill()
    assert 1 == process.returncode


def test_viewer_sees_no_output_of_a_health_check(node, users):
    (node.root / "token").write_text(PASSWORD)
    check = {"test": f"cat {node.root}/token; exit 1", "interval": "100ms", "retries": 1}
    web = {"image": "host", "command": "sleep 1000", "healthcheck": check}
    web["deploy"] = {"restart_policy": {"condition": "none"}}
    path = node.root / "sick.yml"
    path.write_text(json.dumps({"services": {"web": web}}))
    assert PASSWORD in node.ctl("stack", "deploy", "-c", str(path), "sick").stderr
    wait(
        lambda: "restart condition" in ctl(node, "explain", "--trace", "sick_web"),
        "the journal entry",
    )
    viewer = users[0].grant("viewer", "--stack=sick")
    (task,) = node.tasks(stored(node, "sick_web").id)
    deployment = viewer.ctl("deployment", "ls", "--quiet").stdout.strip()
    for command in (
        *("status", "status sick_web", "explain sick", "explain --trace sick_web"),
        *("explain sick_web", f"explain {task.id}", "deployment ls --format=json"),
        *(f"deployment inspect {deployment}", f"deployment attach {deployment}"),
    ):
        result = viewer.ctl(*command.split())
        assert "REDACTED" in result.stdout + result.stderr, command
        assert PASSWORD not in result.stdout + result.stderr, command
    ctl(node, "stack", "rm", "sick")
