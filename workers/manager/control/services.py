"""Service handlers."""

from collections import Counter
from functools import partial

from swarmd import api
from swarmd.api import nodes, services, tasks
from swarmd.api.protos.revisions_pb2 import RevisionNote
from swarmd.rules import defaults
from swarmd.rules.releases import canaries, canary_health
from swarmd.store import ReadTx, by
from workers.manager.common.facts import facts_of
from workers.manager.common.history import record_removal
from workers.manager.control import env_formats, filters, service_writes
from workers.manager.control.handlers import Context, Handlers, invalid_argument
from workers.manager.control.service_checks import check_service_spec
from workers.manager.control.service_writes import get_service


class Services(Handlers):
    async def CreateService(
        self, request: api.CreateServiceRequest, context: Context
    ) -> api.CreateServiceResponse:
        if not request.HasField("spec"):
            raise invalid_argument()
        service_writes.restore_defaults(self._store.view(), request.spec)
        env_formats.select_for_new_secrets(self._store.view(), request.spec)
        service = service_writes.new_service(request.spec, self._clock.now(), self._rng)
        service.origin.CopyFrom(service_writes.get_origin(self._store.view(), context))
        created = await self._store.update(
            partial(service_writes.create, service=service, now=self._clock.now())
        )
        return api.CreateServiceResponse(service=created)

    async def GetService(
        self, request: api.GetServiceRequest, context: Context
    ) -> api.GetServiceResponse:
        if not request.service_id:
            raise invalid_argument()
        service = get_service(self._store.view(), request.service_id)
        response = api.GetServiceResponse(service=service)
        _expose_virtual_ips(response.service)
        self._show_canary_state(response.service)
        if request.insert_defaults:
            response.service.spec.CopyFrom(defaults.interpolate(service.spec))
        return response

    async def ListServices(
        self, request: api.ListServicesRequest, context: Context
    ) -> api.ListServicesResponse:
        criteria = request.filters
        query = filters.query_first(
            (by.name, criteria.names),
            (by.name_prefix, criteria.name_prefixes),
            (by.id_prefix, criteria.id_prefixes),
            (by.runtime, criteria.runtimes),
        )
        candidates = self._store.view().services.find(query)
        response = api.ListServicesResponse(
            services=[service for service in candidates if _matches(service, criteria)]
        )
        for service in response.services:
            _expose_virtual_ips(service)
            self._show_canary_state(service)
        return response

    def _show_canary_state(self, service: api.Service) -> None:
        """Report a canary that stopped working. This is not stored, because it can recover."""
        if canaries.is_ready(service):
            now = self._clock.now()
            facts = facts_of(self._store.view(), service, now)
            service.update_status.message = canary_health.describe(
                service, facts.tasks, now, facts=facts
            )

    async def UpdateService(
        self, request: api.UpdateServiceRequest, context: Context
    ) -> api.UpdateServiceResponse:
        if not (request.service_id and request.HasField("service_version")):
            raise invalid_argument()
        if not request.HasField("spec"):
            raise invalid_argument()
        service_writes.restore_defaults(self._store.view(), request.spec)
        check_service_spec(request.spec)
        env_formats.select_for_new_secrets(self._store.view(), request.spec, request.service_id)
        cause = RevisionNote.ROLLBACK if request.rollback else RevisionNote.UPDATE
        note = service_writes.new_note(self._store.view(), cause, context, self._clock.now())
        update = partial(service_writes.update, request=request, note=note)
        response = api.UpdateServiceResponse(service=await self._store.update(update))
        _expose_virtual_ips(response.service)
        return response

    async def RemoveService(
        self, request: api.RemoveServiceRequest, context: Context
    ) -> api.RemoveServiceResponse:
        if not request.service_id:
            raise invalid_argument()
        note = service_writes.new_note(
            self._store.view(), RevisionNote.UPDATE, context, self._clock.now()
        )
        await self._store.update(
            lambda tx: record_removal(tx, get_service(tx, request.service_id), note)
        )
        return api.RemoveServiceResponse()

    async def ListServiceStatuses(
        self, request: api.ListServiceStatusesRequest, context: Context
    ) -> api.ListServiceStatusesResponse:
        view = self._store.view()
        unreachable = Counter(
            task.service_id
            for node in filter(nodes.is_down, view.nodes.find())
            for task in view.tasks.find(by.node(node.id))
            if tasks.is_serving(task)
        )
        statuses = [
            _build_status(view, service_id, unreachable[service_id])
            for service_id in request.services
        ]
        return api.ListServiceStatusesResponse(statuses=statuses)


def _expose_virtual_ips(service: api.Service) -> None:
    """Move the virtual IPs in a response to the field that SwarmKit's clients read."""
    for vip in service.endpoint.virtual_ips:
        if vip.native_addr:
            vip.addr, vip.native_addr = vip.native_addr, ""


def _matches(service: api.Service, criteria: api.ListServicesRequest.Filters) -> bool:
    annotations = service.spec.annotations
    return (
        filters.is_one_of(annotations.name, criteria.names)
        and filters.has_prefix(annotations.name, criteria.name_prefixes)
        and filters.has_prefix(service.id, criteria.id_prefixes)
        and filters.has_labels(annotations.labels, criteria.labels)
        and filters.is_one_of(filters.runtime(service.spec.task), criteria.runtimes)
    )


def _build_status(
    view: ReadTx, service_id: str, unreachable: int
) -> api.ListServiceStatusesResponse.ServiceStatus:
    """Count the service's desired, running and, for jobs, completed tasks.

    A removed service has no desired tasks, but its running tasks are still counted. `unreachable`
    is the number of its tasks that were last seen running on nodes that are down.
    """
    status = api.ListServiceStatusesResponse.ServiceStatus(service_id=service_id)
    service = view.services.get(service_id)
    if service is None or services.is_replicated(service):
        status.running_tasks = view.tasks.count(by.service(service_id), by.serving()) - unreachable
        status.desired_tasks = service.spec.replicated.replicas if service is not None else 0
        return status
    service_tasks = view.tasks.find(by.service(service_id))
    if service.HasField("job_status"):
        iteration = services.job_iteration(service)
        service_tasks = [task for task in service_tasks if _is_in_iteration(task, iteration)]
        status.completed_tasks = sum(map(tasks.has_completed, service_tasks))
    status.running_tasks = sum(
        tasks.is_serving(task, view.nodes.get(task.node_id)) for task in service_tasks
    )
    if services.is_replicated_job(service):
        status.desired_tasks = service.spec.replicated_job.max_concurrent
    else:
        status.desired_tasks = sum(_is_desired(task) for task in service_tasks)
    return status


def _is_in_iteration(task: api.Task, iteration: int) -> bool:
    is_job_task = task.HasField("job_iteration") and not tasks.is_failure_hook(task)
    return is_job_task and task.job_iteration.index == iteration


def _is_desired(task: api.Task) -> bool:
    """Return whether a task of a global service or job counts as desired."""
    if task.desired_state == api.TaskState.COMPLETE:
        return not tasks.has_completed(task)
    return task.desired_state == api.TaskState.RUNNING
