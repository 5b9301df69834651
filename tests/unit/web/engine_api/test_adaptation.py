"""Adaptation of service specs to clusters without overlay networking."""

from swarmd import api
from tests.support.objects import builders
from workers.web.engine_api.adaptation import adapt

HOST = api.PortConfig.PublishMode.HOST


def make_spec(image: str, network: api.Network) -> api.ServiceSpec:
    spec = api.ServiceSpec()
    spec.task.container.image = image
    spec.task.networks.add(target=network.id)
    spec.endpoint.ports.add(target_port=80, published_port=8080)
    return spec


def test_spec_is_unchanged_with_overlay_support():
    back = builders.network("back")
    spec = make_spec("nginx", back)
    assert [] == adapt(spec, {back.id: back}, has_overlay=True)
    assert [back.id] == [attachment.target for attachment in spec.task.networks]


def test_networks_are_dropped_and_ports_use_host_mode_without_overlay():
    back = builders.network("back")
    for image in ("nginx", "host"):
        spec = make_spec(image, back)
        network_warning, port_warning = adapt(spec, {back.id: back}, has_overlay=False)
        assert "nothing is attached to back" in network_warning
        assert "port 8080 is open only where the program runs" in port_warning
        assert ([], HOST) == (list(spec.task.networks), spec.endpoint.ports[0].publish_mode)


def test_predefined_network_is_kept():
    predefined = builders.network("host", labels={"com.docker.swarm.predefined": "true"})
    spec = make_spec("nginx", predefined)
    adapt(spec, {predefined.id: predefined}, has_overlay=False)
    assert [predefined.id] == [attachment.target for attachment in spec.task.networks]
