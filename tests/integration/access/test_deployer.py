"""A deployer's tasks run sandboxed as the granted user, and other tasks are out of reach."""

import pytest

from swarmd.rules import labels
from swarmd.rules.releases import artifacts
from swarmd.state.state_dir import StateDir
from tests.support.nodes.cluster import RealNode
from tests.support.nodes.exec_client import run_ctl
from tests.support.nodes.sandbox import SLEEP, Service, ctl, visible_directory
from tests.support.nodes.unix_users import NAMES, User, open_to_users
from tests.support.servers.docker_engine import IMAGE, docker_daemon, remove_task_files

RUN_AS = "www-data"
IN_SHOP = f"--label={labels.STACK}=shop"
CONFINED = ("--detach", "--sandbox", f"--user={RUN_AS}")
STACK = f"""
services:
  web:
    image: host
    user: {RUN_AS}
    command: sleep 1000
    secrets: [key]
    x-swarmd:
      sandbox: true
      data_directory: true
      artifact: ./app
      artifact_setup: id -un >built; echo $$FLAVOR >>built; touch /srv/escaped; true
    environment: {{FLAVOR: $FLAVOR}}
secrets:
  key: {{file: ./key}}
"""


@pytest.fixture
def project():
    with visible_directory() as path:
        (path / "app").mkdir()
        (path / "app/code").write_text("code\n")
        (path / "key").write_text("s3cret\n")
        for stack in ("shop", "blog"):
            text = STACK.replace("$FLAVOR}", f"{stack}}}").replace("/srv/", f"{path}/")
            (path / f"{stack}.yml").write_text(text)
        path.chmod(0o777)
        yield path


@pytest.fixture
def deployer(node, users, project):
    yield users[0].grant("deployer", "--stack=shop", f"--run-as={RUN_AS}", "--no-private-network")
    for service_id in ctl(node, "service", "ls", "-q").split():
        node.remove_service(service_id)


def refusal(user, *args: str) -> str:
    result = user.ctl(*args)
    assert 0 != result.returncode, result.stdout
    assert "permission denied" in result.stderr
    return result.stderr


def test_deployed_stack_is_confined(node, deployer, project):
    deploy = ("stack", "deploy", "-c", str(project / "shop.yml"), "shop")
    assert "shop_web" in deployer.output(*deploy, "--dry-run")
    deployer.output(*deploy)
    script = 'id -un; cat built "$CREDENTIALS_DIRECTORY/key"; touch "$DATA_DIRECTORY/file"'
    for flags in ((), ("--one-off",)):
        output = deployer.output("exec", *flags, "shop_web", "sh", "-c", script)
        assert [RUN_AS, RUN_AS, "shop", "s3cret"] == output.split()
    assert not (project / "escaped").exists()
    assert "--user root" in refusal(deployer, "exec", "--user=root", "shop_web", "id")
    update = ("service", "update", "shop_web")
    assert "--sandbox" in refusal(deployer, *update, "--sandbox=false")

    (project / "key").write_text("changed\n")
    deployer.output(*deploy)
    assert "changed" in deployer.output("exec", "shop_web", "sh", "-c", script)

    # The same code, setup command and user do not give another stack the deployer's build.
    ctl(node, "stack", "deploy", "-c", str(project / "blog.yml"), "blog")
    assert run_ctl(node, "exec", "blog_web", "cat", "built").stdout.endswith(b"blog\n")


def test_other_stack_and_privileged_task_are_out_of_reach(node, deployer, project):
    (project / "app/code").write_text("private code\n")
    other = Service(node, *CONFINED, "--name=private", f"--artifact={project}/app")
    source = artifacts.of_task(node.tasks(other.id)[0]).source if other.pid else None
    create = ("service", "create", *CONFINED, IN_SHOP, "--name=shop_copy")
    assert "already uses it" in refusal(deployer, *create, f"--artifact={source}", "host", *SLEEP)
    url = "--artifact=https://127.0.0.1:1/app"
    assert "local address" in refusal(deployer, *create, url, "host", *SLEEP)

    assert Service(node, "--name=shop_root", IN_SHOP).pid
    for command in (
        ("exec", f"--user={RUN_AS}", "shop_root", "id"),
        ("cp", "shop_root:/etc/hostname", str(project)),
    ):
        assert "default user, root" in refusal(deployer, *command)
    assert "root" in refusal(deployer, "service", "update", "--args=id", "shop_root")


def test_only_a_confined_leftover_stops_a_deployment(node, deployer, project):
    deploy = ("deploy", "--name=shop", str(project / "shop.yml"))
    deployer.output(*deploy)
    assert Service(node, "--name=shop_root", IN_SHOP).pid
    deployer.output(*deploy)
    deployer.output("service", "create", *CONFINED, IN_SHOP, "--name=shop_old", "host", *SLEEP)
    result = deployer.ctl(*deploy)
    assert (result.returncode, "no longer define shop_old, which" in result.stderr) == (1, True)


@pytest.mark.usefixtures("deployer")
def test_sandbox_rejects_an_alias_of_root(node):
    alias = "00"  # like a second name for UID 0, which the manager cannot recognize
    rejected = Service(
        node, "--sandbox", f"--user={alias}", "--restart-condition=none", command=["id"]
    )
    assert "has user ID 0" in rejected.final_status().err
    running = Service(node, *CONFINED)
    assert running.pid
    assert b"has user ID 0" in run_ctl(node, "exec", f"--user={alias}", running.id, "id").stderr


def test_container_runs_as_the_granted_user_id():
    with docker_daemon() as engine, RealNode(f"--engine-addr={engine.address}") as node:
        open_to_users(node)
        node.run()
        user = User(node, NAMES[0]).grant(
            "deployer", "--stack=shop", "--run-as=1234", "--no-private-network"
        )
        create = ("service", "create", "--detach", "--no-resolve-image", "--name=shop_box", IN_SHOP)
        create += ("--user=1234:1234", "--mount=type=volume,source=shop_data,target=/data")
        service_id = user.output(*create, IMAGE, *SLEEP).strip()
        node.wait_running(service_id, 1)
        status = user.output("exec", "shop_box", "cat", "/proc/self/status")
        for line in ("Uid:\t1234\t1234", "Gid:\t1234\t1234", "NoNewPrivs:\t1", f"CapEff:\t{0:016}"):
            assert line in status
        remove_task_files(StateDir(node.state_dir))


def test_deployer_lists_and_deletes_only_its_own_data(node, deployer, project):
    path = project / "shop.yml"
    path.write_text(path.read_text().replace("data_directory: true", "data_name: files"))
    ctl(node, "stack", "deploy", "--detach", "-c", str(path), "wiki")
    deployer.output("stack", "deploy", "--empty-data", "-c", str(path), "shop")
    deployer.output("data", "rename", "shop_files", "shop_old")

    listing = deployer.output("data", "ls")
    assert ("shop_old.1" in listing, "wiki" in listing) == (True, False)
    deployer.output("stack", "rm", "--delete-data", "shop")

    listing = ctl(node, "data", "ls")
    assert ("shop" in listing, "wiki_files.1" in listing) == (False, True)
