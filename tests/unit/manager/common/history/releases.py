"""The control and Releases APIs on top of the real orchestrators."""

from random import Random
from types import SimpleNamespace

from swarmd import api
from swarmd.api.protos import revisions_pb2 as messages
from swarmd.rpc import origin
from swarmd.rules import labels
from swarmd.security.identity import MANAGER, Caller
from swarmd.store import by
from tests.unit.manager.control.calls import SingleManager
from tests.unit.manager.control_plane import ControlPlane
from workers.manager.control.releases import ReleasesApi
from workers.manager.control.server import ControlServicer


def client(author="alice", token="", *, deploys_stack=False):
    """Return the call context of a client on node "a"."""
    metadata = [origin.encode(author, token, deploys_stack=deploys_stack)]
    return SimpleNamespace(
        invocation_metadata=lambda: metadata, caller=Caller("a", MANAGER, "", "", local=True)
    )


def spec(name="web", version=1, *, replicas=1, stack="", image="host", **fields):
    """Build a spec whose working directory is /vVERSION. `replicas=None` makes it global."""
    result = api.ServiceSpec(
        annotations={"name": name, "labels": {labels.STACK: stack} if stack else {}},
        task={"container": {"image": image, "args": ["serve"], "dir": f"/v{version}"}},
        **fields,
    )
    if replicas is None:
        getattr(result, "global").SetInParent()
    else:
        result.replicated.replicas = replicas
    return result


def version_of(task_spec):
    return int(task_spec.container.dir.removeprefix("/v"))


class Releases(ControlPlane):
    def __init__(self):
        super().__init__()
        self.control = ControlServicer(self.store, self.clock, Random(1), SingleManager("a"))
        self.api = ReleasesApi(self.store, self.clock, Random(2))

    def service(self, name="web"):
        return next(iter(self.store.view().services.find(by.name(name))), None)

    def versions(self, name="web"):
        """Return the version that each replica runs."""
        return [version_of(task.spec) for task in self.running(self.service(name))]

    async def apply(self, new, context=None):
        """Create or update a service."""
        context, old = context or client(), self.service(new.annotations.name)
        if old is None:
            await self.control.CreateService(api.CreateServiceRequest(spec=new), context)
        else:
            await self.control.UpdateService(self._request(old, new), context)
        await self.settle()

    async def roll_back(self, name="web"):
        request = self._request(self.service(name), self.service(name).spec)
        request.rollback = api.UpdateServiceRequest.Rollback.PREVIOUS
        await self.control.UpdateService(request, client())
        await self.settle()

    async def remove(self, name, context=None):
        request = api.RemoveServiceRequest(service_id=self.service(name).id)
        await self.control.RemoveService(request, context or client())
        await self.settle()

    async def history(self, name="web"):
        request = messages.ListRevisionsRequest(service_id=self.service(name).id)
        return await self.api.ListRevisions(request, client())

    async def stack_history(self, name="shop"):
        request = messages.ListStackRevisionsRequest(name=name)
        return (await self.api.ListStackRevisions(request, client())).revisions

    async def restore(self, number, name="web"):
        request = messages.RestoreServiceRequest(service_id=self.service(name).id, number=number)
        response = await self.api.RestoreService(request, client())
        await self.wait(10)
        return response.changed

    async def restore_stack(self, number=0, **fields):
        request = messages.RestoreStackRequest(name="shop", number=number, **fields)
        response = await self.api.RestoreStack(request, client())
        await self.wait(10)
        return response

    async def canary(self, new, replicas=1):
        old = self.service(new.annotations.name)
        request = messages.StartCanaryRequest(
            service_id=old.id, service_version=old.meta.version, spec=new, replicas=replicas
        )
        await self.api.StartCanary(request, client())
        await self.settle()

    async def promote(self, *, force=False):
        request = messages.PromoteCanaryRequest(service_id=self.service().id, force=force)
        await self.api.PromoteCanary(request, client())
        await self.wait(15)

    @staticmethod
    def _request(old, new):
        return api.UpdateServiceRequest(
            service_id=old.id, service_version=old.meta.version, spec=new
        )
