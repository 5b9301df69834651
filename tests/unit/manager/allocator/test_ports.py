"""Allocation of published ports."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from swarmd import api
from swarmd.rules.networking.listening import DOMAIN_PORT_NAME
from workers.manager.allocator.ports import (
    DYNAMIC_PORTS,
    PortPool,
    PortUnavailableError,
    allocate,
    is_allocated,
)

HOST = api.PortConfig.PublishMode.HOST


def service(*ports: api.PortConfig, service_id: str = "s") -> api.Service:
    web = api.Service(id=service_id)
    web.spec.endpoint.ports.extend(ports)
    return web


def allocate_endpoint(web: api.Service, pool: PortPool) -> api.Service:
    ports = allocate(web, pool)
    web.ClearField("endpoint")
    web.endpoint.spec.CopyFrom(web.spec.endpoint)
    web.endpoint.ports.extend(ports)
    return web


def ingress(published: int = 0, target: int = 80, name: str = "") -> api.PortConfig:
    return api.PortConfig(published_port=published, target_port=target, name=name)


def test_service_without_ports_is_allocated():
    assert is_allocated(service())


def test_host_port_is_copied():
    port = api.PortConfig(publish_mode=HOST, published_port=8080, target_port=80)
    web = allocate_endpoint(service(port), PortPool())
    assert [port] == list(web.endpoint.ports)
    assert is_allocated(web)


def test_unspecified_ingress_port_is_dynamic():
    web = allocate_endpoint(service(ingress()), PortPool())
    assert web.endpoint.ports[0].published_port in DYNAMIC_PORTS
    assert is_allocated(web)


def test_port_for_domains_is_kept_if_its_target_changes_behind_a_new_dynamic_port():
    pool = PortPool()
    web = allocate_endpoint(service(ingress(name=DOMAIN_PORT_NAME)), pool)
    before = web.endpoint.ports[0].published_port
    web.spec.CopyFrom(service(ingress(target=81), ingress(target=81, name=DOMAIN_PORT_NAME)).spec)
    assert before == allocate_endpoint(web, pool).endpoint.ports[1].published_port


def test_dynamic_port_is_kept_when_port_is_added():
    pool = PortPool()
    web = allocate_endpoint(service(ingress()), pool)
    before = web.endpoint.ports[0].published_port
    web.spec.endpoint.ports.append(ingress(published=443, target=443))
    assert not is_allocated(web)
    assert [before, 443] == [
        port.published_port for port in allocate_endpoint(web, pool).endpoint.ports
    ]


def test_port_in_use_is_rejected_until_released():
    pool = PortPool()
    allocate_endpoint(service(ingress(8080)), pool)
    other = service(ingress(9090), ingress(8080), service_id="other")
    with pytest.raises(PortUnavailableError, match="8080"):
        allocate(other, pool)
    allocate_endpoint(service(ingress(9090), service_id="third"), pool)  # 9090 was released
    pool.release("s")
    pool.release("third")
    allocate(other, pool)


def test_ports_are_allocated_per_protocol():
    pool = PortPool()
    allocate_endpoint(service(ingress(53)), pool)
    udp = api.PortConfig(published_port=53, protocol=api.PortConfig.Protocol.UDP)
    assert [udp] == list(allocate_endpoint(service(udp, service_id="other"), pool).endpoint.ports)


def test_restored_ports_are_reserved():
    web = allocate_endpoint(service(ingress(8080)), PortPool())
    pool = PortPool()
    pool.restore(web)
    with pytest.raises(PortUnavailableError):
        allocate(service(ingress(8080), service_id="other"), pool)


def test_changed_host_port_needs_allocation():
    port = api.PortConfig(publish_mode=HOST, published_port=8080, target_port=80)
    web = allocate_endpoint(service(port), PortPool())
    web.spec.endpoint.ports[0].published_port = 8081
    assert not is_allocated(web)


ports = st.builds(
    api.PortConfig,
    published_port=st.sampled_from([0, 0, 80, 443, 30000, 30001]),
    target_port=st.integers(1, 4),
    protocol=st.sampled_from(list(api.PortConfig.Protocol.values())),
)


@given(st.lists(st.lists(ports, max_size=4), max_size=6))
def test_services_never_share_an_ingress_port(specs: list[list[api.PortConfig]]):
    pool, in_use = PortPool(), set()
    for index, spec in enumerate(specs):
        try:
            allocated = allocate(service(*spec, service_id=str(index)), pool)
        except PortUnavailableError:
            continue
        taken = {(port.protocol, port.published_port) for port in allocated}
        assert len(allocated) == len(taken)
        assert not taken & in_use
        in_use |= taken
