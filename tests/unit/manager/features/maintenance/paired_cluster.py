"""A control plane whose hosts `a` and `b` each have a Docker Engine and a swarmd node."""

from collections import Counter

from swarmd import api
from swarmd.api import tasks
from swarmd.api.protos.maintenance_pb2 import PairNodesRequest, TransferRequest
from swarmd.rules.settings import kinds
from tests.support.objects import builders
from tests.unit.manager.features.maintenance.cluster import MaintenanceCluster
from tests.unit.manager.scheduler.cluster import node
from workers.manager.allocator.allocator import Allocator
from workers.manager.common import slots

VOLUME = {"type": api.Mount.VOLUME, "source": "data", "target": "/data"}


def container(name, *networks, replicas=1, where=(), mounts=(), port=0, **task):
    spec = api.TaskSpec(
        container={"image": "app", "mounts": mounts},
        networks=[{"target": network} for network in networks],
        placement={"constraints": where},
        **task,
    )
    service = builders.service(name, replicas=replicas, task_spec=spec)
    if port:
        service.spec.endpoint.ports.add(published_port=port, target_port=80)
    return service


class PairedCluster(MaintenanceCluster):
    """It fails as soon as a replica runs twice."""

    def components(self, *args):
        return [*super().components(*args), Allocator(*args)]

    async def join(self, node_id, **fields):
        """Add a node such as `a-engine` or `a-swarmd`."""
        hostname, kind = node_id.split("-")
        joined = node(node_id, engines=["supervisor", "docker"] * (kind == "swarmd"), **fields)
        joined.description.hostname = hostname
        plugins = joined.description.engine.plugins
        plugins.add(type="Network", name="swarmd" if kind == "swarmd" else "overlay")
        if kind == "swarmd":
            plugins.add(type="HostSubnet", name="192.168.1.0/24")
            kinds.describe(joined.description)
        await self.create(joined)
        await self.connect(node_id)

    async def add_network(self, name, **spec):
        network = builders.network(name, id=name)
        network.spec.MergeFrom(api.NetworkSpec(**spec))
        await self.deploy(network)

    def network(self, name):
        return self.store.view().networks.get(name)

    async def pair(self, *hosts, **fields):
        for host in hosts:
            await self.join(f"{host}-swarmd", availability=api.NodeSpec.PAUSE, **fields)
            request = PairNodesRequest(first_id=f"{host}-swarmd", second_id=f"{host}-engine")
            await self.api.PairNodes(request, None)
        await self.settle()

    async def transfer(self, *network_ids, **fields):
        response = await self.api.Transfer(TransferRequest(network_ids=network_ids, **fields), None)
        await self.advance(0.5)
        return response

    async def convert(self, host):
        assert not (await self.transfer(vacated_node_id=f"{host}-engine")).risks
        del self.agents[f"{host}-engine"]
        engine = self.node(f"{host}-engine")
        await self.store.update(lambda tx: slots.pass_to_partner(tx, engine))
        await self.delete(engine)

    async def _act_as_agent(self):
        running = filter(tasks.is_running, self.store.view().tasks.find())
        replicas = Counter((task.service_id, task.slot or task.node_id[0]) for task in running)
        assert set(replicas.values()) <= {1}
        return await super()._act_as_agent()
