"""Reports and steps of a move for the replica db.1."""

from random import Random

from swarmd.api.protos.data_pb2 import DataCopy, DataMove, MoveDataRequest, ReportDataRequest
from tests.unit.manager.orchestrators.scheduled_cluster import service
from workers.manager.common.placement import data_records
from workers.manager.features.data import inventory, move_requests


def database(**fields):
    return service("db", labels={"swarmd.data-directory": "true"}, **fields)


async def write(cluster, function, *args, **kwargs):
    rng = Random(f"write {cluster.store.version}")
    await cluster.store.update(
        lambda tx: function(tx, *args, clock=cluster.clock, rng=rng, **kwargs)
    )
    await cluster.settle()


async def report(cluster, node_id, *, stale=False, first=True, present=True, **stamp):
    request = ReportDataRequest(directories={"db.1": stale} if present else {}, is_first=first)
    if stamp:
        details = {"id": "db", "generation": 1, "used_at": 100, "filled": True} | stamp
        request.copies["db.1"].CopyFrom(DataCopy(stale=stale, stamp=details))
    elif present:  # a directory that has no stamp yet
        request.copies["db.1"].CopyFrom(DataCopy(stale=stale, stamp={"filled": True}))
    await write(cluster, inventory.apply_report, "db.1", node_id=node_id, report=request)


async def running_on_b(cluster, **fields):
    await report(cluster, "b")
    db = await cluster.deploy(database(**fields))
    assert cluster.locations(db) == ["b"]
    return db


async def add_host(cluster, node_id, hostname):
    await cluster.add_nodes(node_id)
    await cluster.change(
        cluster.node(node_id), lambda n: setattr(n.description, "hostname", hostname)
    )


async def pending_error(cluster, db):
    await cluster.advance(60)
    (task,) = cluster.desired(db)
    assert not task.node_id
    return task.status.err


async def step(cluster, function):
    def change(tx, clock, rng):
        function(tx, record := data_records.edit(tx, "db.1"), clock, rng)
        record.ClearField("activation")  # as if the node had responded
        data_records.save(tx, record)

    await write(cluster, change)


async def begin(cluster, node_id, mode=DataMove.COPY, replica="db.1"):
    request = MoveDataRequest(replica=replica, node_id=node_id, mode=mode)
    await write(cluster, move_requests.begin, request)
