"""Print this release's rules for a sample node, for `swarmd doctor`.

This is a separate program because the swarmd CLI must not import the `workers` package. It changes
nothing itself.
"""

import json
import sys
from collections.abc import Iterator
from ipaddress import IPv4Interface

from swarmd.features import sample_node as sample
from workers.agent.networks.ingress import ipv6_proxy, virtual_ips
from workers.agent.networks.ingress import ruleset as mesh
from workers.agent.networks.ingress.plan import Attachment, Peer, Plan, PublishedPort
from workers.agent.networks.isolation import bound_ports, processes, ruleset
from workers.agent.networks.isolation.private_tasks import PrivateTasks
from workers.agent.networks.isolation.process_table import is_old_host
from workers.agent.networks.overlay import firewall
from workers.agent.networks.overlay.desired import HostNetwork
from workers.common.nftables import tables
from workers.common.nftables.tables import Table
from workers.names import redirect


def _tables() -> Iterator[Table | None]:
    attachment = Attachment(sample.BRIDGE, Peer(sample.NODE, sample.NODE))
    ports = tuple(
        PublishedPort("tcp", port, "sample", ((address, sample.TARGET_PORT),))
        for address, port in sample.PUBLISHED_PORTS.items()
    )
    remote = PublishedPort("udp", 1, "sample", remote_nodes=((sample.PEER, 2),))
    yield mesh.build_table(Plan(attachment, (Peer(sample.PEER, sample.PEER),), (*ports, remote)))
    yield ipv6_proxy.build_table([remote.key], (), 1, 1)

    target = virtual_ips.Target(sample.PROCESS, sample.NODE, {1: 2})
    vips = [virtual_ips.VirtualIP(sample.VIRTUAL_IP, attachment, (target,))]
    yield virtual_ips.build_table(vips, {sample.PROCESS: sample.NODE})
    yield virtual_ips.build_arp_table(vips)
    yield redirect.build_table([sample.NODE], 1, {(sample.PROCESS, 1): 2})

    address = IPv4Interface((sample.NODE, sample.PREFIX_LENGTH))
    network = HostNetwork("sample", "sample", sample.VXLAN_ID, address, is_ingress=True)
    found = () if is_old_host() else processes.sample()
    interfaces = frozenset({sample.BRIDGE})
    private = PrivateTasks(frozenset(), frozenset(), frozenset(), frozenset())
    policy = ruleset.Policy((network,), frozenset({sample.PEER}), "", interfaces, found, private)
    yield ruleset.build_table(policy)
    yield ruleset.build_bridge_table(policy)
    yield bound_ports.build_table({process.task_id: () for process in found}, found)


if __name__ == "__main__":
    scripts = {table.reference: tables.render_replace(table) for table in filter(None, _tables())}
    json.dump({"tables": scripts, "docker_rules": firewall.RULES}, sys.stdout)
