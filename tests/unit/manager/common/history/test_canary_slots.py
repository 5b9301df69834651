"""The version of a task that refills an empty slot during a canary update."""

from tests.unit.manager.common.history.releases import spec


async def test_refilled_slots_keep_their_side_of_the_canary(plane):
    await plane.apply(spec(replicas=2))
    await plane.canary(spec(version=2, replicas=2))
    before = plane.versions()
    await plane.stop()
    for task in plane.tasks(plane.service()):
        await plane.delete(task)
    await plane.start_leader()
    await plane.connect("a")
    assert (before, 2) == (plane.versions(), len(plane.tasks(plane.service())))
