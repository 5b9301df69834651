"""Tests for stacks in clusters that support overlay networks."""

from dataclasses import replace

from swarmd import api
from swarmd.ctl.compose.network_support import excluded_node_warnings, with_cluster_networks
from swarmd.ctl.compose.stack import Stack, build_stack
from swarmd.ctl.stacks.deploy import network_warnings
from tests.support.objects import builders
from tests.support.objects.compose import make_context, project

Mode = api.PortConfig.PublishMode


def stack(text: str, *drivers: str) -> Stack:
    available = frozenset(drivers or ("overlay",))
    return build_stack("st", project(text), replace(make_context(), network_drivers=available))


def aliases_by_network(result: Stack, name: str) -> dict[str, list[str]]:
    """Return the service's aliases on each of its networks."""
    attachments = result.services[f"st_{name}"].task.networks
    return {attachment.target: list(attachment.aliases) for attachment in attachments}


def test_services_without_networks_join_default_network():
    result = stack("services: {web: {image: nginx}, db: {image: mysql}, job: {image: host}}")
    assert {"st_default"} == set(result.networks)
    assert "overlay" == result.networks["st_default"].driver_config.name
    assert {"st_default": ["web"]} == aliases_by_network(result, "web")
    assert {} == aliases_by_network(result, "job"), "a host process has its host's network"
    assert () == result.notices


def test_network_settings_are_applied():
    result = stack("""
        services:
          web:
            image: nginx
            networks: {front: {aliases: [www, web], driver_opts: {a: b}}, out: , host: }
        networks:
          front: {attachable: true, driver: overlay, driver_opts: {encrypted: ""}}
          out: {external: true, name: shared}
          host: {external: true, name: host}
    """)
    (front,) = result.networks.values()
    assert (True, {"encrypted": ""}) == (front.attachable, dict(front.driver_config.options))
    assert {"st_front": ["www", "web"], "shared": ["web"], "host": []} == aliases_by_network(
        result, "web"
    )
    assert ["host", "shared", "st_front"] == list(aliases_by_network(result, "web"))
    assert {"a": "b"} == dict(result.services["st_web"].task.networks[2].driver_attachment_opts)
    assert ["shared"] == result.external["network"]


def test_host_processes_cannot_use_docker_routing_mesh():
    result = stack("""
        services:
          web: {image: nginx, ports: ["80:80", {target: 81, mode: host}]}
          own: {image: host, ports: ["82:82"]}
    """)
    modes = [port.publish_mode for port in result.services["st_web"].endpoint.ports]
    assert [Mode.INGRESS, Mode.HOST] == modes
    assert [Mode.HOST] == [port.publish_mode for port in result.services["st_own"].endpoint.ports]
    (notice,) = result.notices
    assert "own.ports: there is no routing mesh: port 82" in notice


def test_nodes_without_overlay_support_are_reported():
    swarmd_node, engine = builders.node("plain"), builders.node("engine")
    swarmd_node.description.engine.plugins.add(type="Engine", name="docker")
    engine.description.engine.plugins.add(type="Network", name="overlay")
    (line,) = excluded_node_warnings(
        stack("services: {web: {image: nginx}}"), [swarmd_node, engine]
    )
    assert line.startswith("containers attached to st_default cannot run on plain")
    assert not list(excluded_node_warnings(stack("services: {web: {image: nginx}}"), [engine]))
    assert not list(
        excluded_node_warnings(stack("services: {web: {image: host}}"), [swarmd_node, engine])
    )


def test_host_processes_join_swarmd_overlay_networks():
    text = """
        services:
          web: {image: host, command: serve, ports: ["80:8080"], networks: [front, host]}
          db: {image: host, command: serve}
          cache: {image: redis}
        networks: {front: , host: {external: true, name: host}}
    """
    result = stack(text, "swarmd")
    assert {"st_front": ["web"]} == aliases_by_network(result, "web")
    assert {"st_default": ["db"]} == aliases_by_network(result, "db")
    (port,) = result.services["st_web"].endpoint.ports
    assert (8080, 80, Mode.INGRESS) == (port.target_port, port.published_port, port.publish_mode)
    assert () == result.notices
    mixed = stack(text, "swarmd", "overlay")  # mixed clusters default to Docker's driver
    assert [{}, {}] == [aliases_by_network(mixed, "web"), aliases_by_network(mixed, "db")]


def test_driver_option_selects_swarmd_overlay_in_mixed_cluster():
    result = stack(
        """
        services:
          web: {image: host, command: serve, networks: [front, back]}
        networks: {front: {driver_opts: {swarmd.carrier: nodes}}, back: }
        """,
        "swarmd",
        "overlay",
    )
    assert {"st_front": ["web"]} == aliases_by_network(result, "web")


def make_node(name: str, *plugins: tuple[str, str]) -> api.Node:
    node = builders.node(name)
    for kind, plugin in plugins:
        node.description.engine.plugins.add(type=kind, name=plugin)
    return node


PROCESSES, OVERLAY = ("Engine", "supervisor"), ("Network", "swarmd")


def test_host_processes_join_by_default_only_if_all_nodes_support_overlay():
    """Otherwise, redeploying a stack could exclude nodes that it already runs on."""
    capable, other = make_node("one", PROCESSES, OVERLAY), make_node("other", PROCESSES)
    assert with_cluster_networks(make_context(), [capable]).attaches_host_processes
    assert not with_cluster_networks(make_context(), [capable, other]).attaches_host_processes
    text = "services: {web: {image: host, command: serve, networks: [default]}}"
    (line,) = excluded_node_warnings(stack(text, "swarmd"), [capable, other])
    assert line.startswith("tasks attached to st_default cannot run on other: ")
    assert "run `swarmd status` on the node" in line


def test_existing_network_keeps_its_host_processes_after_a_docker_engine_joins():
    nodes = [make_node("one", PROCESSES, OVERLAY), make_node("engine", ("Network", "overlay"))]
    network = builders.network("st_back")
    network.driver_state.name = "swarmd"
    network.ipam.configs.add(subnet="10.0.1.0/24")
    text = "{services: {web: {image: host, networks: [back]}}, networks: {back: }}"
    context = with_cluster_networks(make_context(), nodes, [network])
    result = build_stack("st", project(text), context)
    assert {"st_back": ["web"]} == aliases_by_network(result, "web")
    assert not list(excluded_node_warnings(result, nodes, [network]))


def test_containers_without_their_default_network_are_reported():
    def warnings(image: str) -> list[str]:
        result = build_stack("st", project(f"services: {{a: {{image: {image}}}}}"), make_context())
        return list(excluded_node_warnings(result, [make_node("one", PROCESSES)]))

    (line,) = warnings("nginx")
    assert "nothing is attached to st_default" in line
    assert [] == warnings("host")


def test_deployed_host_process_keeps_its_network_after_an_engine_joins():
    text = 'services: {old: {image: host, ports: ["80:80"]}, new: {image: host, ports: ["81:81"]}}'
    deployed = stack(text, "swarmd").services["st_old"]
    context = replace(
        make_context(),
        network_drivers={"swarmd", "overlay"},
        existing_drivers={"st_default": "swarmd"},
        deployed={"old": deployed},
    )
    result = build_stack("st", project(text), context)
    assert deployed == result.services["st_old"]
    assert {} == aliases_by_network(result, "new")


def test_gateway_that_docker_added_is_not_a_change():
    desired = stack("""
        services: {web: {image: nginx}}
        networks: {default: {ipam: {config: [{subnet: 10.7.0.0/24}]}}}
    """)
    imported = api.Network(spec=desired.networks["st_default"])
    imported.spec.ipam.configs[0].gateway = "10.7.0.1"
    assert [] == list(network_warnings(desired, {"st_default": imported}))
    desired.networks["st_default"].ipam.configs[0].gateway = "10.7.0.2"
    assert 1 == len(list(network_warnings(desired, {"st_default": imported})))
