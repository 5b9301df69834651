"""The flags for domains, against a real control API."""

import pytest

from swarmd.api import networks
from tests.integration.docker_docs.conftest import Swarm

CREATE = "docker service create --name web --domains a.test"


@pytest.fixture
def network_driver() -> str:
    return networks.NODES


def ports(swarm: Swarm) -> list[tuple[str, int]]:
    found = swarm.inspect("web")["Spec.EndpointSpec.Ports"] or []
    return [(port.get("Name", ""), port["TargetPort"]) for port in found]


def test_automatic_port_follows_the_published_ports(swarm: Swarm):
    swarm(f"{CREATE} nginx")
    assert ports(swarm) == [("swarmd-domains", 80)]
    assert "nothing in web" in swarm.expect_error("docker service update --publish-rm 80 web")
    swarm("docker service update --publish-add 127.0.0.1:8080:8000 web")
    assert ports(swarm) == [("", 8000), ("swarmd-domains", 8000)]
    swarm("docker service update --publish-rm 8000 web")
    assert ports(swarm) == [("swarmd-domains", 8000)]
    swarm("docker service update --domains '' web")
    assert ports(swarm) == []


def orders(swarm: Swarm) -> list[str]:
    service = swarm.inspect("web")
    return [service[f"Spec.{kind}Config.Order"] for kind in ("Update", "Rollback")]


def test_site_starts_first_unless_it_has_data_or_an_order(swarm: Swarm):
    swarm(f"{CREATE} --rollback-order stop-first nginx")
    assert orders(swarm) == ["start-first", "stop-first"]
    swarm("docker service update --mount-add source=data,target=/data web")
    assert orders(swarm) == ["stop-first", "stop-first"]


@pytest.mark.parametrize(
    ("flags", "message"),
    [
        ("--mode replicated-job nginx", "not supported for jobs"),
        ("--endpoint-mode dnsrr nginx", "use the endpoint mode vip"),
        ("--domains '*.a.test' nginx", "set --domain-certificate or --domain-ca local"),
        ("--domain-certificate tls nginx", "secret tls not found"),
        ("host true", "port 80 of the node, which belongs to the proxy"),
        ("--domain-port 443 host true", "port 443 of the node"),
        ("--socket /run/web.sock host true", "cannot use a socket"),
        ("--socket 127.0.0.1:8000 --domain-port 8000 host true", "cannot use a socket"),
    ],
)
def test_service_that_the_proxy_cannot_serve_is_rejected(swarm: Swarm, flags, message):
    assert message in swarm.expect_error(f"{CREATE} {flags}")


@pytest.mark.parametrize("network_driver", [""])
@pytest.mark.parametrize("program", ["nginx", "--auto-port host true"])
def test_domains_need_the_routing_mesh(swarm: Swarm, program):
    assert "swarmd.domains needs the routing mesh" in swarm.expect_error(f"{CREATE} {program}")


def test_name_belongs_to_one_owner(swarm: Swarm):
    in_shop = "--label com.docker.stack.namespace=shop --domains a.test nginx"
    swarm(f"{CREATE} nginx")
    error = swarm.expect_error(f"docker service create --name one {in_shop}")
    assert "a.test belongs to service web" in error
    swarm("docker service update --domains b.test web")
    swarm(f"docker service create --name one {in_shop}")
    swarm(f"docker service create --name two {in_shop}")
    for command in (
        "rollback web",
        "update --domains A.test. web",
        "update --label-add com.docker.stack.namespace=blog two",
    ):
        assert "a.test belongs to stack shop" in swarm.expect_error(f"docker service {command}")


@pytest.mark.parametrize(
    ("options", "message"),
    [
        ("{domains: [b.test, A.test]}", "service api also has the domain a.test"),
        ("{domains: b.test, domain_certificate: tls}", "tls is not defined in the top-level"),
    ],
)
def test_invalid_stack_file_is_rejected(swarm: Swarm, options, message):
    text = f"""
    services:
      api: {{image: nginx, x-swarmd: {{domains: a.test}}}}
      web: {{image: nginx, x-swarmd: {options}}}
    """
    assert message in swarm.run("docker stack deploy -c - shop", text).stderr
