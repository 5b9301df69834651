"""Examples from the `docker service update`, `scale`, `rollback`, `ls` and `inspect` reference."""

import json

import pytest

from tests.integration.docker_docs.conftest import Swarm

SECOND = 10**9
CONTAINER = "Spec.TaskTemplate.ContainerSpec"
pytestmark = pytest.mark.timeout(120)


def test_limits_and_forced_restarts(swarm: Swarm) -> None:
    swarm("docker service create --name redis redis:7.4.1")
    swarm("docker service update --limit-cpu 2 redis")
    swarm("docker service update --force --update-parallelism 1 --update-delay 30s redis")
    service = swarm.inspect("redis")
    assert 2 * SECOND == service["Spec.TaskTemplate.Resources.Limits.NanoCPUs"]
    assert 1 == service["Spec.TaskTemplate.ForceUpdate"]
    assert 30 * SECOND == service["Spec.UpdateConfig.Delay"]


def test_mounts_are_added_and_removed_by_target(swarm: Swarm) -> None:
    swarm(
        "docker service create --name=myservice "
        "--mount type=volume,source=test-data,target=/somewhere nginx:alpine"
    )
    swarm(
        "docker service update "
        "--mount-add type=volume,source=other-volume,target=/somewhere-else myservice"
    )
    swarm("docker service update --mount-rm /somewhere myservice")
    (remaining,) = swarm.inspect("myservice")[f"{CONTAINER}.Mounts"]
    assert ("other-volume", "/somewhere-else") == (remaining["Source"], remaining["Target"])


def test_ports_are_added_and_removed(swarm: Swarm) -> None:
    swarm("docker service create --name=myservice nginx:alpine")
    swarm("docker service update --publish-add published=8080,target=80 myservice")
    swarm("docker service update --publish-add published=443,target=443,mode=host myservice")
    swarm("docker service update --publish-rm 80 myservice")
    (remaining,) = swarm.inspect("myservice")["Spec.EndpointSpec.Ports"]
    assert 443 == remaining["TargetPort"]


def test_networks_are_added_and_removed(swarm: Swarm) -> None:
    for name in ("my-network", "other"):
        swarm(f"docker network create {name}")
    swarm("docker service create --name=myservice --network other nginx:alpine")
    swarm(
        "docker service update --network-rm other "
        "--network-add name=my-network,alias=web1 myservice"
    )
    (remaining,) = swarm.inspect("myservice")["Spec.TaskTemplate.Networks"]
    assert swarm.inspect("my-network", "network")["ID"] == remaining["Target"]


def test_rollback_works_with_and_without_other_flags(swarm: Swarm) -> None:
    swarm("docker service create --name web --replicas 4 nginx:alpine")
    swarm("docker service update --replicas=5 web")
    swarm("docker service update --rollback web")
    assert "4" == _replicas(swarm)
    swarm("docker service update --replicas=3 web")
    swarm("docker service rollback web")
    assert "4" == _replicas(swarm)
    swarm("docker service update --replicas=5 web")
    swarm("docker service update --rollback --update-delay 0s web")
    assert "4" == _replicas(swarm)


def _replicas(swarm: Swarm) -> str:
    return swarm("docker service inspect --format='{{.Spec.Mode.Replicated.Replicas}}' web").strip()


def test_rollback_requires_previous_spec(swarm: Swarm) -> None:
    swarm("docker service create --name web nginx:alpine")
    assert "no previous spec" in swarm.expect_error("docker service rollback web")


def test_secret_is_replaced(swarm: Swarm) -> None:
    for name in ("ssh-1", "ssh-2"):
        swarm(f"docker secret create {name} -", data="key")
    swarm("docker service create --name myservice --secret ssh-1 nginx")
    swarm(
        "docker service update --secret-add source=ssh-2,target=ssh-2 --secret-rm ssh-1 myservice"
    )
    (remaining,) = swarm.inspect("myservice")[f"{CONTAINER}.Secrets"]
    assert "ssh-2" == remaining["SecretName"]


def test_list_entries_are_added_and_removed(swarm: Swarm) -> None:
    swarm(
        "docker service create --name web --env A=1 --env B=2 --label x=1 --constraint "
        "node.role==worker --host a:10.0.0.1 --container-label c=1 --dns 1.1.1.1 nginx"
    )
    swarm(
        "docker service update --env-add B=a,b --env-rm A --label-add y=2 --label-rm x "
        "--constraint-rm node.role==worker --constraint-add node.labels.zone==a "
        "--host-rm a --host-add b:10.0.0.2 --container-label-rm c --container-label-add d=1 "
        "--dns-rm 1.1.1.1 --dns-search-add example.com --user 10 --image nginx:2 web"
    )
    service = swarm.inspect("web")
    assert ["B=a,b"] == service[f"{CONTAINER}.Env"]
    assert {"y": "2"} == service["Spec.Labels"]
    assert ["node.labels.zone==a"] == service["Spec.TaskTemplate.Placement.Constraints"]
    assert ["10.0.0.2 b"] == service[f"{CONTAINER}.Hosts"]
    assert {"d": "1"} == service[f"{CONTAINER}.Labels"]
    assert [] == service[f"{CONTAINER}.DNSConfig.Nameservers"]
    assert ["example.com"] == service[f"{CONTAINER}.DNSConfig.Search"]
    assert ("10", "nginx:2") == (service[f"{CONTAINER}.User"], service[f"{CONTAINER}.Image"])


def test_capabilities_have_three_states(swarm: Swarm) -> None:
    swarm("docker service create --name web --cap-drop NET_ADMIN nginx")
    swarm("docker service update --cap-add CAP_NET_ADMIN web")
    assert ([], []) == _capabilities(swarm)
    swarm("docker service update --cap-add NET_ADMIN web")
    assert (["CAP_NET_ADMIN"], []) == _capabilities(swarm)


def _capabilities(swarm: Swarm) -> tuple[list[str], list[str]]:
    service = swarm.inspect("web")
    return service[f"{CONTAINER}.CapabilityAdd"], service[f"{CONTAINER}.CapabilityDrop"]


def test_scale_accepts_multiple_services_but_not_global_services(swarm: Swarm) -> None:
    swarm("docker service create --name frontend nginx")
    swarm("docker service create --name job --mode replicated-job --max-concurrent 1 bash true")
    swarm("docker service create --mode global --name backend backend:latest")
    output = swarm("docker service scale frontend=50 job=3")
    assert ["frontend scaled to 50", "job scaled to 3"] == output.splitlines()
    error = swarm.expect_error("docker service scale backend=10")
    assert "backend: scale can only be used with replicated or replicated-job mode" in error


def test_job_rejects_update_settings(swarm: Swarm) -> None:
    line = "docker service create --name j --mode global-job --update-delay 1s bash true"
    assert "update and rollback configuration is not supported for jobs" in swarm.expect_error(line)


def test_services_are_listed_filtered_and_formatted(swarm: Swarm) -> None:
    swarm("docker service create --name redis --label project=project-a redis:7.4.1")
    swarm("docker service create --name top --mode global --label project busybox")
    swarm("docker service create --name job --mode replicated-job --replicas 5 nginx:latest")
    header, *rows = swarm("docker service ls").splitlines()
    assert ["ID", "NAME", "MODE", "REPLICAS", "IMAGE", "PORTS"] == header.split()
    assert ["job", "redis", "top"] == [row.split()[1] for row in rows]
    for flags, names in (
        ("--filter label=project", ["redis", "top"]),
        ("--filter label=project=project-a", ["redis"]),
        ("--filter mode=global", ["top"]),
        ("-f name=re", ["redis"]),
        ("-f name=re -f mode=global", []),
        (f"-f id={swarm.inspect('top')['ID'][:6]}", ["top"]),
    ):
        output = swarm(f"docker service ls {flags} --format '{{{{.Name}}}}'")
        assert names == output.split()
    output = swarm('docker service ls --format "{{.Name}}: {{.Mode}} {{.Replicas}}"')
    assert "job: replicated job 0/5 (0/5 completed)" in output.splitlines()
    (line,) = swarm("docker service ls -f name=redis --format json").splitlines()
    assert {"ID", "Image", "Mode", "Name", "Ports", "Replicas"} == set(json.loads(line))
    table = swarm(r'docker service ls --format "table {{.Name}}\t{{upper .Image}}"')
    assert ["NAME", "IMAGE"] == table.splitlines()[0].split()


def test_inspect_supports_templates(swarm: Swarm) -> None:
    swarm("docker service create --name web --replicas 2 --env A=1 --env B=2 nginx")
    assert "A=1 B=2 " == swarm(
        "docker service inspect web --format "
        "'{{range .Spec.TaskTemplate.ContainerSpec.Env}}{{.}} {{end}}'"
    ).rstrip("\n")
    assert "{}" == swarm("docker service inspect web --format '{{json .Spec.Labels}}'").strip()
    assert "can't evaluate field Nothing" in swarm.expect_error(
        "docker service inspect web --format '{{.Nothing}}'"
    )
    pretty = swarm("docker service inspect --pretty web")
    assert "Name" in pretty
