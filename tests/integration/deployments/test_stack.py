"""Tests for `swarmctl stack` with host processes on a real node."""

import json
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from swarmd import api
from tests.support.nodes.cluster import RealNode, wait

pytestmark = pytest.mark.timeout(300)
BASE = """
x-quick: &quick {monitor: 100ms}
services:
  web:
    image: host
    command: [sh, -c, 'cat "$$CREDENTIALS_DIRECTORY/key"; echo "$$GREETING"; exec sleep 1000']
    environment: {GREETING: "${GREETING:-hello}"}
    secrets: [key]
    configs: [site]
    networks: [back]
    ports: ["18080:80"]
    deploy: {replicas: 2, update_config: *quick, restart_policy: {delay: 100ms}}
  worker:
    image: host
    build: .
    command: sleep 1000
    deploy: {update_config: *quick}
secrets: {key: {file: ./key.txt}}
configs: {site: {file: ./site.txt}}
networks: {back: {}}
"""
ONE_REPLICA = "services: {web: {deploy: {replicas: 1}}}"  # tasks cannot share a host port
JSON = ("--format", "json")
LIVE = ("--filter", "desired-state=running")


@pytest.fixture
def node() -> Iterator[RealNode]:
    with RealNode() as node:
        node.run()
        yield node


@pytest.fixture
def files(tmp_path: Path) -> Path:
    (tmp_path / "key.txt").write_text("a secret\n")
    (tmp_path / "site.txt").write_text("a site\n")
    (tmp_path / "base.yml").write_text(BASE)
    (tmp_path / "one.yml").write_text(ONE_REPLICA)
    return tmp_path


def output_lines(result: "subprocess.CompletedProcess[str]") -> list[str]:
    assert 0 == result.returncode, result.stderr
    return result.stdout.splitlines()


def stack(node: RealNode, *args: str) -> "subprocess.CompletedProcess[str]":
    return node.ctl("stack", *args)


def deploy(node: RealNode, *args: str) -> "subprocess.CompletedProcess[str]":
    return stack(node, "deploy", *args)


def error_line(result: "subprocess.CompletedProcess[str]") -> str:
    assert 1 == result.returncode
    return result.stderr.splitlines()[-1]


def active_task_ids(node: RealNode, service: str) -> set[str]:
    """Return the IDs of the service's tasks whose desired state is RUNNING."""
    running = api.TaskState.RUNNING
    return {
        task.id
        for task in node.tasks()
        if task.service_annotations.name == service and task.desired_state == running
    }


def test_stack_is_deployed_redeployed_updated_pruned_and_removed(node: RealNode, files: Path):
    args = ("-c", f"{files}/base.yml", "-c", f"{files}/one.yml", "shop")
    result = deploy(node, *args)
    assert [
        "Creating network shop_back",
        "Creating secret shop_key",
        "Creating config shop_site",
        "Creating service shop_web",
        "Creating service shop_worker",
    ] == output_lines(result)
    warnings = ("build (worker)", "shop_back", "no routing mesh", "18080 is not forwarded")
    for expected, line in zip(warnings, result.stderr.splitlines(), strict=True):
        assert expected in line
    initial_tasks = {name: active_task_ids(node, f"shop_{name}") for name in ("web", "worker")}
    assert [1, 1] == [len(ids) for ids in initial_tasks.values()]
    logged = output_lines(node.ctl("service", "logs", "--raw", "shop_web"))
    assert ["a secret", "hello"] == logged

    redeployed = output_lines(deploy(node, *args))
    assert all(line.startswith("Unchanged service") for line in redeployed)
    assert initial_tasks == {name: active_task_ids(node, f"shop_{name}") for name in initial_tasks}

    (files / "more.yml").write_text("services: {web: {environment: {GREETING: bye}}}")
    changed = output_lines(deploy(node, *args[:-1], "-c", f"{files}/more.yml", "shop"))
    assert ["Updating", "Unchanged"] == [line.split()[0] for line in changed]
    assert initial_tasks["worker"] == active_task_ids(node, "shop_worker")
    assert initial_tasks["web"].isdisjoint(active_task_ids(node, "shop_web"))
    names = [
        json.loads(line)["Name"] for line in output_lines(stack(node, "services", "shop", *JSON))
    ]
    assert ["shop_web", "shop_worker"] == names
    task_names = [
        json.loads(line)["Name"] for line in output_lines(stack(node, "ps", "shop", *JSON, *LIVE))
    ]
    assert ["shop_web.1", "shop_worker.1"] == task_names

    (files / "less.yml").write_text("services: {worker: {image: host, command: sleep 1000}}")
    pruned = output_lines(deploy(node, "-c", f"{files}/less.yml", "--prune", "shop"))
    assert "Removing service shop_web" in pruned
    assert [{"Name": "shop", "Services": "1"}] == [
        json.loads(line) for line in output_lines(stack(node, "ls", *JSON))
    ]
    result = stack(node, "rm", "--detach=false", "shop", "nothing")
    assert [
        "Removing service shop_worker",
        "Removing secret shop_key",
        "Removing config shop_site",
        "Removing network shop_back",
    ] == output_lines(result)
    assert ["Nothing found in stack: nothing"] == result.stderr.splitlines()
    assert all(task.status.state > api.TaskState.RUNNING for task in node.tasks())
    wait(lambda: not node.tasks(), "the tasks to be deleted")


def test_errors_name_the_affected_object(node: RealNode, files: Path):
    path = files / "f.yml"

    def deploy_error(text: str, *flags: str) -> str:
        path.write_text(text)
        return error_line(deploy(node, "-c", str(path), *flags, "bad"))

    quick = "deploy: {update_config: {monitor: 100ms}}"
    assert f"{path}:1: services.web: unknown key 'imag'" in deploy_error(
        "services: {web: {imag: host}}"
    )
    missing_secret = (
        "services: {web: {image: host, command: a, secrets: [s]}}\nsecrets: {s: {external: true}}"
    )
    assert "external secret not found: s; create it first" in deploy_error(missing_secret)
    broken = f"services: {{web: {{image: host, command: nosuch, {quick}}}}}"
    path.write_text(broken)
    failed = deploy(node, "-c", str(path), "bad")
    assert failed.stderr.splitlines()[0].startswith("bad_web: service failed: ")
    tiny_limit = "deploy: {resources: {limits: {memory: 1k}}}"
    invalid = f"services: {{web: {{image: host, command: sleep 1, {tiny_limit}}}}}"
    assert "failed to update service bad_web: " in deploy_error(invalid)
    assert "nothing found in stack: none" in error_line(stack(node, "ps", "none"))
    output_lines(stack(node, "rm", "bad"))


def test_changed_config_creates_version_that_can_be_rolled_back(node: RealNode, files: Path):
    path = files / "v.yml"
    path.write_text("""
services:
  web:
    image: host
    command: sh -c 'cat "$$CREDENTIALS_DIRECTORY"/c; exec sleep 1000'
    configs: [c]
    deploy: {update_config: {monitor: 100ms}}
configs: {c: {file: site.txt}}
""")

    def deploy_with(text: str) -> list[str]:
        (files / "site.txt").write_text(text)
        return output_lines(deploy(node, "-c", str(path), "v"))

    def logs() -> str:
        return node.ctl("service", "logs", "--raw", "v_web").stdout

    deploy_with("one\n")
    assert "Creating config v_c.2: its data has changed" in deploy_with("two\n")
    assert not [line for line in deploy_with("two\n") if line.startswith("Creating")]
    wait(lambda: "two" in logs(), "the new text")
    assert 0 == node.ctl("service", "rollback", "v_web").returncode
    wait(lambda: 2 == logs().count("one"), "the old text again")
    (files / "site.txt").write_text("three\n")
    result = node.ctl("config", "update", "v_c", str(files / "site.txt"))
    assert "v_c.3 is used by v_web\n" == result.stderr
    wait(lambda: "three" in logs(), "the third text")
    output_lines(stack(node, "rm", "--detach=false", "v"))
    assert "v_c" not in node.ctl("config", "ls").stdout


@pytest.mark.parametrize("kind", ["secret", "config"])
def test_added_template_driver_creates_a_version(node, files, kind):
    path, name = files / "t.yml", f"t{kind}"
    (files / "template").write_text("{{.Service.Name}}\n")
    text = f"""
services:
  web:
    image: host
    command: sh -c 'cat "$$CREDENTIALS_DIRECTORY"/t; exec sleep 1000'
    {kind}s: [t]
    deploy: {{update_config: {{monitor: 100ms}}}}
{kind}s:
  t:
    file: template
"""
    path.write_text(text)
    output_lines(deploy(node, "-c", str(path), name))
    path.write_text(f"{text}    template_driver: golang\n")
    assert f"{name}_t.2" in deploy(node, "--dry-run", "-c", str(path), name).stdout
    for _ in range(2):
        output_lines(deploy(node, "-c", str(path), name))
    assert f"{name}_t.3" not in node.ctl(kind, "ls").stdout
    logs = ("service", "logs", "--raw", f"{name}_web")
    wait(lambda: f"{name}_web" in node.ctl(*logs).stdout, "the expanded template")
    output_lines(stack(node, "rm", "--detach=false", name))


@pytest.mark.parametrize("kind", ["secret", "config"])
def test_changed_labels_keep_the_version(node, files, kind):
    def deploy_with(value, label):
        (files / "value").write_text(value)
        (files / "l.yml").write_text(
            f"services: {{web: {{image: host, command: sleep 1000, {kind}s: [v]}}}}\n"
            f"{kind}s: {{v: {{file: value, labels: {{team: {label}}}}}}}"
        )
        output_lines(deploy(node, "--detach", "-c", str(files / "l.yml"), "l"))
        newest = max(node.ctl(kind, "ls", "--format={{.Name}}").stdout.split())
        (item,) = json.loads(node.ctl(kind, "inspect", *JSON, newest).stdout)
        return newest, item["Spec"]["Labels"]["team"], item["Version"]["Index"]

    first = deploy_with("one", "a")
    assert first == deploy_with("one", "a")  # nothing is written
    assert ("l_v", "b") == deploy_with("one", "b")[:2]
    assert ("l_v.2", "b") == deploy_with("two", "b")[:2]
    assert ("l_v.2", "c") == deploy_with("two", "c")[:2]
