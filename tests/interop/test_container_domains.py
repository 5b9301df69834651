"""The proxy serves containers, also from a node that has no task of the service."""

from tests.integration.https.sites import OPTIONS
from tests.interop.docker_hosts import DockerBackedNode, docker_host
from tests.interop.net_nodes import SERVE, ctl, task_ids
from tests.support.network.networks import NetNode, lan
from tests.support.servers.acme import Client, pebble


def test_every_node_balances_requests_over_the_containers():
    with (
        lan() as net,
        docker_host(net) as engine,
        DockerBackedNode(engine) as node,
        NetNode(net.host(), *OPTIONS) as other,
        pebble(net.host()) as ca,
    ):
        node.run()
        other.join(node.address, node.worker_token)
        ca.set_addresses("shop.test", other.host.address)
        ctl(node, "proxy", "enable", *ca.options)
        flags = ("--name=web", "--replicas=2", "--domains=shop.test", "--domain-port=8000")
        variables = ("--env=PORT=8000", "--env=TASK={{.Task.ID}}")
        ctl(node, "service", "create", *flags, *variables, "busybox", "sh", "-c", SERVE)

        client, url = Client(net.host(), ca.root), "https://shop.test"
        for address in (node.host.address, other.host.address):
            client.wait(address, url)
            responses = {client.request(address, url).text.strip() for _ in range(30)}
            assert responses == task_ids(node, "web")
