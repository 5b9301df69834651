"""Service handlers."""

from collections import Counter
from typing import Final

from swarmd import api, ids
from swarmd.api import (
    defaults,
    images,
    networks,
    nodes,
    option_support,
    options,
    runs,
    services,
    tasks,
    times,
)
from swarmd.errors import (
    AlreadyExistsError,
    FailedPreconditionError,
    NameConflictError,
    NotFoundError,
    UnimplementedError,
)
from swarmd.store import ReadTx, WriteTx, by
from swarmd.store.transaction import MAX_BYTES
from workers.manager.control import filters, port_checks, references
from workers.manager.control.dependency_checks import check_dependencies
from workers.manager.control.handlers import Context, Handlers, invalid_argument
from workers.manager.control.node_loss_checks import check_node_loss
from workers.manager.control.service_checks import (
    check_host_process,
    check_schedule,
    check_service_spec,
    check_size,
)
from workers.manager.ipam import drivers

_SERVICE_OVERHEAD_BYTES: Final = 1_024  # reserved for fields other than the specs


class Services(Handlers):
    async def CreateService(
        self, request: api.CreateServiceRequest, context: Context
    ) -> api.CreateServiceResponse:
        if not request.HasField("spec"):
            raise invalid_argument()
        check_service_spec(request.spec)
        check_size(request.spec)
        options.check_spec(request.spec)
        check_schedule(request.spec, self._clock.now())
        service = self._new_service(request.spec)

        def create(tx: WriteTx) -> api.Service:
            check_host_process(service.spec, networked=_has_networks(tx, service.spec))
            references.check_no_ingress_attachment(tx, service.spec.task)
            port_checks.check_conflicts(tx, service.spec.endpoint)
            _check_ingress(tx, service.spec)
            references.check_secrets_exist(tx, service.spec.task.container)
            references.check_configs_exist(tx, service.spec.task.container)
            _check_managers(tx, service)
            check_node_loss(tx, service, None)
            check_dependencies(tx, service.spec, None)
            return _create(tx, service)

        return api.CreateServiceResponse(service=await self._store.update(create))

    async def GetService(
        self, request: api.GetServiceRequest, context: Context
    ) -> api.GetServiceResponse:
        if not request.service_id:
            raise invalid_argument()
        service = _get_service(self._store.view(), request.service_id)
        response = api.GetServiceResponse(service=service)
        _expose_virtual_ips(response.service)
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
        return response

    async def UpdateService(
        self, request: api.UpdateServiceRequest, context: Context
    ) -> api.UpdateServiceResponse:
        if not (request.service_id and request.HasField("service_version")):
            raise invalid_argument()
        if not request.HasField("spec"):
            raise invalid_argument()
        check_service_spec(request.spec)

        def update(tx: WriteTx) -> api.Service:
            references.check_no_ingress_attachment(tx, request.spec.task)
            old = _get_service(tx, request.service_id)
            _check_change(tx, old, request.spec)
            check_schedule(request.spec, self._clock.now(), old.spec)
            return tx.services.update(self._apply_update(tx, request))

        response = api.UpdateServiceResponse(service=await self._store.update(update))
        _expose_virtual_ips(response.service)
        return response

    async def RemoveService(
        self, request: api.RemoveServiceRequest, context: Context
    ) -> api.RemoveServiceResponse:
        if not request.service_id:
            raise invalid_argument()
        await self._store.update(lambda tx: tx.services.delete(request.service_id))
        return api.RemoveServiceResponse()

    async def ListServiceStatuses(
        self, request: api.ListServiceStatusesRequest, context: Context
    ) -> api.ListServiceStatusesResponse:
        view = self._store.view()
        unreachable = Counter(
            task.service_id
            for node in filter(nodes.is_down, view.nodes.find())
            for task in view.tasks.find(by.node(node.id))
            if tasks.is_running(task) and tasks.is_unreachable(task)
        )
        statuses = [
            _build_status(view, service_id, unreachable[service_id])
            for service_id in request.services
        ]
        return api.ListServiceStatusesResponse(statuses=statuses)

    def _new_service(self, spec: api.ServiceSpec) -> api.Service:
        service = api.Service(id=ids.new_id(self._rng), spec=spec, spec_version=api.Version())
        if services.is_job(service):
            service.job_status.last_execution.CopyFrom(times.timestamp(self._clock.now()))
        if runs.has_schedule(service):
            runs.wait_for_first(service)
        return service

    def _apply_update(self, tx: WriteTx, request: api.UpdateServiceRequest) -> api.Service:
        """Return the updated service, with the version that the client supplied."""
        service = tx.services.copy(request.service_id)
        service.meta.version.CopyFrom(request.service_version)
        old, now = _get_service(tx, request.service_id), self._clock.now()
        if request.rollback == api.UpdateServiceRequest.Rollback.PREVIOUS:
            _roll_back(service)
            service.update_status.started_at.CopyFrom(times.timestamp(now))
        else:
            _replace_spec(service, request.spec)
            _force_update_for_options(service, old)
        _check_managers(tx, service, old)
        check_node_loss(tx, service, old)
        if runs.has_schedule(service):
            runs.take_spec(service, old, now)
        elif service.HasField("job_status"):
            service.job_status.job_iteration.index += 1
            service.job_status.last_execution.CopyFrom(times.timestamp(now))
        _check_ingress(tx, service.spec)
        return service


def _expose_virtual_ips(service: api.Service) -> None:
    """Move the virtual IPs in a response to the field that SwarmKit's clients read."""
    for vip in service.endpoint.virtual_ips:
        if vip.native_addr:
            vip.addr, vip.native_addr = vip.native_addr, ""


def _get_service(tx: ReadTx, service_id: str) -> api.Service:
    service = tx.services.get(service_id)
    if service is None:
        raise NotFoundError("service", service_id)
    return service


def _create(tx: WriteTx, service: api.Service) -> api.Service:
    try:
        return tx.services.create(service)
    except NameConflictError as error:
        name = service.spec.annotations.name
        # Clients match on SwarmKit's prefix. The rest is for users.
        message = f"name conflicts with an existing object: service {name} already exists"
        raise AlreadyExistsError(message) from error


def _has_networks(tx: ReadTx, spec: api.ServiceSpec) -> bool:
    """Return whether overlay networks are available. This only matters for host processes."""
    return not images.is_host(
        spec.task.container.image
    ) or networks.NODES in drivers.available_drivers(tx)


def _check_change(tx: ReadTx, service: api.Service, spec: api.ServiceSpec) -> None:
    """Validate the change from the service's current spec to `spec`."""
    old = service.spec
    check_size(spec, old)
    options.check_spec(spec, old)
    check_host_process(spec, old, networked=_has_networks(tx, spec))
    check_dependencies(tx, spec, old)
    if spec.HasField("endpoint") and spec.endpoint != old.endpoint:
        port_checks.check_conflicts(tx, spec.endpoint, service.id)
    networks_changed = list(spec.networks) != list(old.networks)
    if networks_changed and list(spec.task.networks) == list(old.task.networks):
        # The deprecated ServiceSpec.networks field may only change during a migration.
        raise UnimplementedError("networks must be migrated to TaskSpec before being changed")
    references.check_secrets_exist(tx, spec.task.container)
    references.check_configs_exist(tx, spec.task.container)
    if spec.WhichOneof("mode") != old.WhichOneof("mode"):
        raise UnimplementedError("service mode change is not allowed")
    if spec.annotations.name != old.annotations.name:
        raise UnimplementedError("renaming services is not supported")


def _check_managers(tx: WriteTx, service: api.Service, old: api.Service | None = None) -> None:
    """Reject a newly used option that an older manager would ignore if it became the leader."""
    for option in option_support.required(service.spec, None if old is None else old.spec):
        try:
            tx.check_readable(option.feature)
        except FailedPreconditionError as error:
            raise FailedPreconditionError(f"{option.label}: {error}") from error


def _force_update_for_options(service: api.Service, old: api.Service) -> None:
    """Replace the tasks if the update changes an option that is applied when a task starts.

    The orchestrators could compare labels instead, but older releases left tasks running with
    outdated labels, and an upgrade must not restart those. Managers of all releases honor the
    counter. Jobs do not need it, because each run has new tasks.
    """
    task, settings = service.spec.task, options.task_settings(service.spec)
    if services.is_job(service) or settings == options.task_settings(old.spec):
        return
    current, previous = old.spec.task.force_update, old.previous_spec.task.force_update
    if task.force_update == previous != current and settings == options.task_settings(
        old.previous_spec
    ):
        return  # a client-side rollback keeps the tasks that were never updated
    task.force_update = max(task.force_update, (max(current, previous) + 1) % (1 << 64))


def _check_ingress(tx: ReadTx, spec: api.ServiceSpec) -> None:
    if port_checks.needs_ingress(spec) and not any(map(networks.is_ingress, tx.networks.find())):
        raise FailedPreconditionError(
            "service needs ingress network, but no ingress network is present"
        )


def _replace_spec(service: api.Service, spec: api.ServiceSpec) -> None:
    service.previous_spec.CopyFrom(service.spec)
    service.previous_spec_version.CopyFrom(service.spec_version)
    service.spec.CopyFrom(spec)
    if service.ByteSize() > MAX_BYTES - _SERVICE_OVERHEAD_BYTES:
        service.ClearField("previous_spec")  # give up the rollback rather than fail the update
        service.ClearField("previous_spec_version")
    # Tasks record this version of the spec. It is never compared with the service's own version,
    # which increases with this update.
    service.spec_version.CopyFrom(service.meta.version)
    service.ClearField("update_status")


def _roll_back(service: api.Service) -> None:
    """Swap the current and previous specs, so that a second rollback undoes the first."""
    if not service.HasField("previous_spec"):
        raise FailedPreconditionError(f"service {service.id} does not have a previous spec")
    current = api.Service(spec=service.spec, spec_version=service.spec_version)
    service.spec.CopyFrom(service.previous_spec)
    service.spec_version.CopyFrom(service.previous_spec_version)
    service.previous_spec.CopyFrom(current.spec)
    service.previous_spec_version.CopyFrom(current.spec_version)
    service.update_status.Clear()
    service.update_status.state = api.UpdateStatus.UpdateState.ROLLBACK_STARTED
    service.update_status.message = "manually requested rollback"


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
        is_running = by.task_state(api.TaskState.RUNNING)
        status.running_tasks = view.tasks.count(by.service(service_id), is_running) - unreachable
        status.desired_tasks = service.spec.replicated.replicas if service is not None else 0
        return status
    service_tasks = view.tasks.find(by.service(service_id))
    if service.HasField("job_status"):
        iteration = services.job_iteration(service)
        service_tasks = [task for task in service_tasks if _is_in_iteration(task, iteration)]
        status.completed_tasks = sum(map(tasks.has_completed, service_tasks))
    status.running_tasks = sum(
        tasks.is_running(task) and not tasks.is_unreachable(task) for task in service_tasks
    )
    if services.is_replicated_job(service):
        status.desired_tasks = service.spec.replicated_job.max_concurrent
    else:
        status.desired_tasks = sum(_is_desired(task) for task in service_tasks)
    return status


def _is_in_iteration(task: api.Task, iteration: int) -> bool:
    is_job_task = task.HasField("job_iteration") and not runs.is_failure_hook(task)
    return is_job_task and task.job_iteration.index == iteration


def _is_desired(task: api.Task) -> bool:
    """Return whether a task of a global service or job counts as desired."""
    if task.desired_state == api.TaskState.COMPLETE:
        return not tasks.has_completed(task)
    return task.desired_state == api.TaskState.RUNNING
