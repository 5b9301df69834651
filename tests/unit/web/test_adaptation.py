"""What was written for Docker runs where no node carries networks."""

from swarmd import api
from tests.support import builders
from workers.web.engine_api.adaptation import adapt

HOST = api.PortConfig.PublishMode.HOST


def spec(image: str, network: api.Network) -> api.ServiceSpec:
    made = api.ServiceSpec()
    made.task.container.image = image
    made.task.networks.add(target=network.id)
    made.endpoint.ports.add(target_port=80, published_port=8080)
    return made


def test_a_container_keeps_all_that_engines_carry():
    back = builders.network("back")
    asked = spec("nginx", back)
    assert [] == adapt(asked, {back.id: back}, has_overlay=True)
    assert [back.id] == [one.target for one in asked.task.networks]


def test_without_them_it_is_on_no_network_and_its_ports_are_the_nodes():
    back = builders.network("back")
    for image in ("nginx", "host"):
        asked = spec(image, back)
        lost, published = adapt(asked, {back.id: back}, has_overlay=False)
        assert "no task is attached to back" in lost
        assert "port 8080 is published on the nodes that run a task" in published
        assert ([], HOST) == (list(asked.task.networks), asked.endpoint.ports[0].publish_mode)


def test_a_network_of_the_nodes_own_stays():
    own = builders.network("host", labels={"com.docker.swarm.predefined": "true"})
    asked = spec("nginx", own)
    adapt(asked, {own.id: own}, has_overlay=False)
    assert [own.id] == [one.target for one in asked.task.networks]
