"""Names of secrets and configs after their first version was removed."""

import json

import pytest

from tests.support.nodes.cluster import RealNode

pytestmark = [pytest.mark.timeout(300), pytest.mark.parametrize("kind", ["secret", "config"])]
COMPOSE = """
services:
  web: {image: host, command: sleep 1000, %(kind)ss: [key], deploy: {replicas: 0}}
%(kind)ss: {key: %(source)s}
"""


@pytest.fixture(scope="module")
def node():
    with RealNode() as node:
        node.run()
        yield node


def ctl(node, command, status=0):
    result = node.ctl(*command.split())
    assert status == result.returncode, result.stdout + result.stderr
    return result


def used_by(node, service, kind):
    command = f"service inspect {service} --format json"
    [inspected] = json.loads(ctl(node, command).stdout)
    [reference] = inspected["Spec"]["TaskTemplate"]["ContainerSpec"][f"{kind.capitalize()}s"]
    return reference[f"{kind.capitalize()}Name"]


def deploy(node, directory, kind, stack, source):
    (directory / "stack.yml").write_text(COMPOSE % {"kind": kind, "source": source})
    ctl(node, f"stack deploy -c {directory}/stack.yml {stack}")


def test_stack_rotates_after_removal_of_first_version(node, tmp_path, kind):
    for data in ("one", "two", "three"):
        if data == "three":
            ctl(node, f"{kind} rm {kind}_key")
        (tmp_path / "key").write_text(data)
        deploy(node, tmp_path, kind, kind, "{file: ./key}")
    assert f"{kind}_key.3" == used_by(node, f"{kind}_web", kind)


def test_name_resolves_after_removal_of_first_version(node, tmp_path, kind):
    file = tmp_path / "key"
    file.write_text("data")
    for command in (f"create key {file}", f"update key {file}", "rm key", f"update key {file}"):
        ctl(node, f"{kind} {command}")
    assert "key.3" in ctl(node, f"{kind} inspect --pretty KEY").stdout
    ctl(node, f"service create --name {kind} --replicas 0 --{kind} key host sleep 1000")
    assert "key.3" == used_by(node, kind, kind)
    deploy(node, tmp_path, kind, f"external-{kind}", "{external: true}")
    assert "key.3" == used_by(node, f"external-{kind}_web", kind)
    # Neither command may silently act on a version that the user did not name.
    assert "not found" in ctl(node, f"{kind} rm key", 1).stderr
    assert f"swarmctl {kind} update key" in ctl(node, f"{kind} create key {file}", 1).stderr
