"""Every Engine API parameter takes effect, or the client gets an error or a warning."""

import json
import shutil
import subprocess
import time

import docker
import pytest
from docker.errors import APIError

from tests.support.nodes.cluster import RealNode, wait

pytestmark = [pytest.mark.interop, pytest.mark.timeout(120)]
CONTAINER = {"Image": "host", "Command": ["sleep", "1000"]}


@pytest.fixture(scope="module")
def node():
    with RealNode("--engine-addr=supervisor://") as node:
        node.run()
        yield node
        assert "Traceback" not in node.log


@pytest.fixture
def api(node):
    with docker.APIClient(f"unix://{node.root}/swarmd-docker.sock", version="auto") as client:
        client.trust_env = False
        yield client
        for service in client.services():
            client.remove_service(service["ID"])


@pytest.fixture
def cli(node):
    if not shutil.which("docker"):
        pytest.skip("not installed: docker")

    def run(line):
        command = [
            shutil.which("docker"),
            f"-H=unix://{node.root}/swarmd-docker.sock",
            *line.split(),
        ]
        result = subprocess.run(
            command, env={"HOME": str(node.root)}, capture_output=True, text=True, check=False
        )
        assert (0, "") == (result.returncode, result.stderr)
        return result.stdout

    return run


def send(api, line, body=None):
    method, path = line.split(" ", 1)
    return api.request(method, api.base_url + path, json=body)


def service(container=None, **fields):
    template = {"ContainerSpec": CONTAINER | (container or {})}
    return {"TaskTemplate": template, "Mode": {"Replicated": {"Replicas": 0}}, **fields}


def start(node, api, traps=":"):
    service_id = node.create_service(
        "sh", "-c", f"{traps}; echo ready; while :; do sleep 0.1; done"
    )
    ((task, pid),) = node.wait_running(service_id, 1).items()
    wait(lambda: b"ready" in api.logs(task))
    return task, pid


@pytest.mark.parametrize(
    ("line", "body", "message"),
    [
        ('GET /services?filters={"mode":["globl"]}', None, "mode=globl"),
        ('GET /services?filters={"label":["a=1","a=2"]}', None, "conflicting"),
        ('GET /tasks?filters={"_up-to-date":["x"]}', None, "_up-to-date"),
        ('GET /networks?filters={"type":["x"]}', None, "type=x"),
        ('GET /volumes?filters={"color":["x"]}', None, "color"),
        ('GET /containers/json?filters={"status":["up"]}', None, "status=up"),
        ("GET /containers/json?limit=x", None, "limit"),
        ("GET /events?since=soon", None, "since"),
        ("POST /services/x/update?version=1&rollback=1", service(), "rollback"),
        ("POST /services/create", service({"Isolation": "vm"}), 'Isolation "vm"'),
        (
            "POST /services/create",
            service(EndpointSpec={"Ports": [{"PublishMode": "hots"}]}),
            "ingress, host",
        ),
        ("POST /nodes/x/update?version=1", [1], "must be an object"),
        ("POST /networks/create", {"Name": "n", "EnableIPv4": False}, "IPv4"),
        ("POST /networks/create", {"Name": "n", "ConfigOnly": True}, "config-only"),
        ("POST /networks/create", {"Name": "n", "Scope": "local"}, "scope"),
        ("POST /networks/create", {"Name": "n", "Driver": "macvlan"}, "macvlan"),
        ("POST /networks/create", {"Name": "n", "Options": {"encrypted": ""}}, "encrypted"),
        ("POST /swarmd/pages", {"read_only": True}, "read_only"),
    ],
)
def test_invalid_or_unsupported_value_is_rejected(api, line, body, message):
    response = send(api, line, body)
    assert 400 == response.status_code
    assert message in response.json()["message"]


def test_unknown_input_produces_warnings(api):
    body = service({"Usr": "nobody", "Unset": None}, Labels={"swarmd.umsak": "077"})
    field, label = send(api, "POST /services/create", body).json()["Warnings"]
    assert "unsupported field ServiceSpec.TaskTemplate.ContainerSpec.Usr is ignored" == field
    assert "swarmd.umask" in label
    response = send(api, "POST /configs/create?dry=1", {"Name": "c", "Data": "eA==", "a\r\nb": 1})
    assert (
        '299 - "unsupported field ConfigSpec.a\\r\\nb is ignored",'
        ' 299 - "query parameter dry is ignored"'
    ) == response.headers["Warning"]
    assert "repeated" in send(api, "GET /services?status=1&status=0").headers["Warning"]
    assert "Warning" not in send(api, "GET /services?status=1&filters={}").headers


def test_docker_cli_causes_no_warnings(node, api, cli):
    node.clear_log()
    cli("service create -d --no-resolve-image --name=a --replicas=0 --limit-pids=9 host true")
    cli("service update -d --no-resolve-image --limit-memory=64M a")
    cli(f"node update --label-add=a=b {api.nodes()[0]['ID']}")
    cli("swarm update --task-history-limit=4")
    assert "had no effect" not in node.log
    limits = api.inspect_service("a")["Spec"]["TaskTemplate"]["Resources"]["Limits"]
    assert {"MemoryBytes": 64 << 20, "Pids": 9} == limits


def test_newer_fields_and_uppercase_values_take_effect(api):
    ports = [{"Protocol": "UDP", "TargetPort": 9, "PublishedPort": 9, "PublishMode": "Host"}]
    body = service({"Privileges": {"NoNewPrivileges": True}}, EndpointSpec={"Ports": ports})
    spec = api.inspect_service(send(api, "POST /v1.30/services/create", body).json()["ID"])["Spec"]
    assert spec["TaskTemplate"]["ContainerSpec"]["Privileges"]["NoNewPrivileges"]
    assert "udp" == spec["EndpointSpec"]["Ports"][0]["Protocol"]


def test_default_log_driver_is_set_kept_and_cleared(api):
    local = {"LogDriver": {"Name": "local"}}
    for sent, expected in ((local, local), ({}, local), ({"LogDriver": {}}, {})):
        swarm = api.inspect_swarm()
        api.update_swarm(swarm["Version"]["Index"], swarm["Spec"] | {"TaskDefaults": sent})
        assert expected == api.inspect_swarm()["Spec"]["TaskDefaults"]


def test_network_options_and_filters(api, cli):
    cli("network create -d overlay --label=keep --subnet=10.7.0.0/24 --aux-address=r=10.7.0.9 net")
    cli("network create -d overlay net2")
    (network,) = json.loads(cli("network inspect --verbose net"))
    assert {"r": "10.7.0.9"} == network["IPAM"]["Config"][0]["AuxiliaryAddresses"]
    assert "net\n" == cli("network ls --format={{.Name}} -f name=^net$ -f dangling=true")
    assert "" == cli("network ls -q -f name=net -f dangling=false")
    assert api.prune_networks({"until": "1h"})["NetworksDeleted"] is None
    assert ["net2"] == api.prune_networks({"until": "0s", "label!": "keep"})["NetworksDeleted"]


def test_volume_filters_and_updates(api):
    spec = {"Group": "g", "AccessMode": {"MountVolume": {}}}
    body = {"Name": "data", "Driver": "csi", "Labels": {"a": "1"}, "ClusterVolumeSpec": spec}
    assert 201 == send(api, "POST /volumes/create", body).status_code
    assert api.volumes({"name": "dat", "driver": "csi", "label": "a=1", "dangling": True})[
        "Volumes"
    ]
    for filters in ({"name": "x"}, {"driver": "x"}, {"label": "a=2"}, {"dangling": False}):
        assert [] == api.volumes(filters)["Volumes"]
    for change, status in (
        (spec | {"Availability": "pause"}, 200),
        ({}, 200),
        ({"Group": "h"}, 400),
    ):
        version = api.inspect_volume("data")["ClusterVolume"]["Version"]["Index"]
        assert (
            status
            == send(api, f"PUT /volumes/data?version={version}", {"Spec": change}).status_code
        )
    assert "pause" == api.inspect_volume("data")["ClusterVolume"]["Spec"]["Availability"]


def test_removal_events_have_their_own_time_and_match_labels(api):
    since, filters = time.time(), {"label": "team=ops"}
    api.create_secret("other", b"x")
    api.create_secret("labeled", b"x", labels={"team": "ops"})
    live = api.events(since=since, filters=filters, decode=True)
    assert "labeled" == next(live)["Actor"]["Attributes"]["name"]
    before = time.time_ns()
    api.remove_secret("labeled")
    after = time.time_ns()
    assert before <= next(live)["timeNano"]
    live.close()
    for until in (after / 1e9, time.time() + 1):
        (removal,) = api.events(since=before / 1e9, until=until, filters=filters, decode=True)
        assert before <= removal["timeNano"] <= after


def test_host_task_filters(node, api):
    def ids(**options):
        return [container["Id"] for container in api.containers(**options)]

    wait(lambda: not ids(all=True))
    (old, _), (new, _) = start(node, api), start(node, api)
    assert [new] == ids(limit=1) == ids(filters={"since": old}) == ids(filters={"name": f"{new}$"})
    assert [old] == ids(filters={"before": new})
    assert [new, old] == ids(filters={"is-task": True, "ancestor": "host", "health": "none"})
    for filters in ({"is-task": False}, {"exited": 0}, {"publish": "80"}, {"network": "x"}):
        assert [] == ids(filters=filters)
    with pytest.raises(APIError, match="only -ef"):
        api.top(new, "aux")


def test_kill_delivers_the_signal_and_logs_stop_at_until(node, api, cli):
    task, pid = start(node, api, "trap 'echo reloaded' HUP")
    until = time.time()
    cli(f"kill --signal=HUP {task}")
    wait(lambda: b"reloaded" in api.logs(task))
    assert pid == node.running()[task]
    assert "ready\n" == cli(f"logs --follow --until={until} {task}")
    assert "ready\nreloaded\n" == cli(f"logs --follow --until={time.time() + 1} {task}")


def test_stop_uses_the_requested_signal_and_timeout(node, api, tmp_path):
    task, _ = start(node, api, f"trap 'touch {tmp_path}/signaled; exit' USR1")
    assert 204 == send(api, f"POST /containers/{task}/stop?signal=USR1&t=-1").status_code
    assert (tmp_path / "signaled").exists()
    service_id = node.create_service(
        "sh", "-c", "trap '' TERM; sleep 999", stop_grace_period={"seconds": 999}
    )
    ((task, pid),) = node.wait_running(service_id, 1).items()
    api.stop(task, timeout=0)
    wait(lambda: pid not in node.task_processes())
    wait(lambda: node.running(service_id), "a replacement")
