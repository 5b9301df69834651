"""A stack in a cluster in which a node carries networks: as Docker deploys it."""

from dataclasses import replace

from swarmd import api
from swarmd.ctl.compose.network_support import excluded_node_warnings, with_cluster_networks
from swarmd.ctl.compose.stack import Stack, build_stack
from tests.support import builders
from tests.support.compose import make_context, project

Mode = api.PortConfig.PublishMode


def stack(text: str, *carriers: str) -> Stack:
    found = frozenset(carriers or ("overlay",))
    return build_stack("st", project(text), replace(make_context(), network_drivers=found))


def on(found: Stack, name: str) -> dict[str, list[str]]:
    """The networks of a service, with its names there."""
    asked = found.services[f"st_{name}"].task.networks
    return {one.target: list(one.aliases) for one in asked}


def test_services_that_name_no_network_share_the_stacks_own():
    found = stack("services: {web: {image: nginx}, db: {image: mysql}, job: {image: host}}")
    assert {"st_default"} == set(found.networks)
    assert "overlay" == found.networks["st_default"].driver_config.name
    assert {"st_default": ["web"]} == on(found, "web")
    assert {} == on(found, "job"), "a host process has its host's network"
    assert () == found.notices


def test_networks_are_made_as_the_file_says():
    found = stack("""
        services:
          web:
            image: nginx
            networks: {front: {aliases: [www, web], driver_opts: {a: b}}, out: , host: }
        networks:
          front: {attachable: true, driver: overlay, driver_opts: {encrypted: ""}}
          out: {external: true, name: shared}
          host: {external: true, name: host}
    """)
    (front,) = found.networks.values()
    assert (True, {"encrypted": ""}) == (front.attachable, dict(front.driver_config.options))
    assert {"st_front": ["www", "web"], "shared": ["web"], "host": []} == on(found, "web")
    assert {"a": "b"} == dict(found.services["st_web"].task.networks[0].driver_attachment_opts)
    assert ["shared"] == found.external["network"]


def test_ports_are_published_on_all_nodes_but_a_host_process():
    found = stack("""
        services:
          web: {image: nginx, ports: ["80:80", {target: 81, mode: host}]}
          own: {image: host, ports: ["82:82"]}
    """)
    modes = [one.publish_mode for one in found.services["st_web"].endpoint.ports]
    assert [Mode.INGRESS, Mode.HOST] == modes
    assert [Mode.HOST] == [one.publish_mode for one in found.services["st_own"].endpoint.ports]
    (notice,) = found.notices
    assert "own.ports: there is no routing mesh: port 82" in notice


def test_nodes_whose_containers_can_be_on_no_network_are_named():
    ours, engine = builders.node("ours"), builders.node("engine")
    ours.description.engine.plugins.add(type="Engine", name="docker")
    engine.description.engine.plugins.add(type="Network", name="overlay")
    (line,) = excluded_node_warnings(stack("services: {web: {image: nginx}}"), [ours, engine])
    assert line.startswith("no container on st_default runs on ours")
    assert not list(excluded_node_warnings(stack("services: {web: {image: nginx}}"), [engine]))
    assert not list(excluded_node_warnings(stack("services: {web: {image: host}}"), [ours, engine]))


def test_host_processes_are_on_networks_that_nodes_carry():
    text = """
        services:
          web: {image: host, command: serve, ports: ["80:8080"], networks: [front, host]}
          db: {image: host, command: serve}
          cache: {image: redis}
        networks: {front: , host: {external: true, name: host}}
    """
    found = stack(text, "swarmd")
    assert {"st_front": ["web"]} == on(found, "web")
    assert {"st_default": ["db"]} == on(found, "db")
    (port,) = found.services["st_web"].endpoint.ports
    assert (8080, 80, Mode.INGRESS) == (port.target_port, port.published_port, port.publish_mode)
    assert () == found.notices
    mixed = stack(text, "swarmd", "overlay")  # there, networks are the engines'
    assert [{}, {}] == [on(mixed, "web"), on(mixed, "db")]


def test_a_network_can_be_given_to_nodes_where_engines_carry_the_others():
    found = stack(
        """
        services:
          web: {image: host, command: serve, networks: [front, back]}
        networks: {front: {driver_opts: {swarmd.carrier: nodes}}, back: }
        """,
        "swarmd",
        "overlay",
    )
    assert {"st_front": ["web"]} == on(found, "web")


def node(name: str, *plugins: tuple[str, str]) -> api.Node:
    made = builders.node(name)
    for kind, plugin in plugins:
        made.description.engine.plugins.add(type=kind, name=plugin)
    return made


PROCESSES, CARRIES = ("Engine", "supervisor"), ("Network", "swarmd")


def test_processes_join_by_themselves_once_all_their_nodes_carry_networks():
    """Else a stack could not use all the nodes any more that it is on."""
    one, other = node("one", PROCESSES, CARRIES), node("other", PROCESSES)
    assert with_cluster_networks(make_context(), [one]).attaches_host_processes
    assert not with_cluster_networks(make_context(), [one, other]).attaches_host_processes
    text = "services: {web: {image: host, command: serve, networks: [default]}}"
    (line,) = excluded_node_warnings(stack(text, "swarmd"), [one, other])
    assert line.startswith("no task on st_default runs on other: `swarmd status` there says why")
