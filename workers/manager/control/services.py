"""Service calls."""

from collections import Counter
from typing import Final

from swarmd import api, ids
from swarmd.api import defaults, images, networks, nodes, options, runs, services, tasks, times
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
from workers.manager.control.service_checks import (
    check_host_process,
    check_schedule,
    check_service_spec,
    check_size,
)
from workers.manager.ipam import drivers

_BESIDE_SPECS: Final = 1_024  # what else changes in a service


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
            check_dependencies(tx, service.spec, None)
            return _create(tx, service)

        return api.CreateServiceResponse(service=await self._store.update(create))

    async def GetService(
        self, request: api.GetServiceRequest, context: Context
    ) -> api.GetServiceResponse:
        if not request.service_id:
            raise invalid_argument()
        service = _existing(self._store.view(), request.service_id)
        answer = api.GetServiceResponse(service=service)
        if request.insert_defaults:
            answer.service.spec.CopyFrom(defaults.interpolate(service.spec))
        return answer

    async def ListServices(
        self, request: api.ListServicesRequest, context: Context
    ) -> api.ListServicesResponse:
        wanted = request.filters
        query = filters.query_first(
            (by.name, wanted.names),
            (by.name_prefix, wanted.name_prefixes),
            (by.id_prefix, wanted.id_prefixes),
            (by.runtime, wanted.runtimes),
        )
        found = self._store.view().services.find(query)
        return api.ListServicesResponse(services=[one for one in found if _selected(one, wanted)])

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
            old = _existing(tx, request.service_id)
            _check_change(tx, old, request.spec)
            check_schedule(request.spec, self._clock.now(), old.spec)
            return tx.services.update(self._updated(tx, request))

        return api.UpdateServiceResponse(service=await self._store.update(update))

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
            _status(view, service_id, unreachable[service_id]) for service_id in request.services
        ]
        return api.ListServiceStatusesResponse(statuses=statuses)

    def _new_service(self, spec: api.ServiceSpec) -> api.Service:
        service = api.Service(id=ids.new_id(self._random), spec=spec, spec_version=api.Version())
        if services.is_job(service):
            service.job_status.last_execution.CopyFrom(times.timestamp(self._clock.now()))
        if runs.has_schedule(service):
            runs.wait_for_first(service)
        return service

    def _updated(self, tx: WriteTx, request: api.UpdateServiceRequest) -> api.Service:
        """The service as the request makes it, under the version that its caller knew."""
        service = tx.services.copy(request.service_id)
        service.meta.version.CopyFrom(request.service_version)
        old, now = _existing(tx, request.service_id), self._clock.now()
        if request.rollback == api.UpdateServiceRequest.Rollback.PREVIOUS:
            _roll_back(service)
            service.update_status.started_at.CopyFrom(times.timestamp(now))
        else:
            _replace_spec(service, request.spec)
            _force_update_for_options(service, old)
        _check_managers(tx, service, old)
        if runs.has_schedule(service):
            runs.take_spec(service, old, now)
        elif service.HasField("job_status"):
            service.job_status.job_iteration.index += 1
            service.job_status.last_execution.CopyFrom(times.timestamp(now))
        _check_ingress(tx, service.spec)
        return service


def _existing(tx: ReadTx, service_id: str) -> api.Service:
    service = tx.services.get(service_id)
    if service is None:
        raise NotFoundError("service", service_id)
    return service


def _create(tx: WriteTx, service: api.Service) -> api.Service:
    try:
        return tx.services.create(service)
    except NameConflictError as error:
        name = service.spec.annotations.name
        # Clients look for the first half, people need the second.
        message = f"name conflicts with an existing object: service {name} already exists"
        raise AlreadyExistsError(message) from error


def _has_networks(tx: ReadTx, spec: api.ServiceSpec) -> bool:
    """Whether its tasks could be on networks between nodes; asked of host processes alone."""
    return not images.is_host(
        spec.task.container.image
    ) or networks.NODES in drivers.available_drivers(tx)


def _check_change(tx: ReadTx, service: api.Service, spec: api.ServiceSpec) -> None:
    """Whether this service may become that one."""
    old = service.spec
    check_size(spec, old)
    options.check_spec(spec, old)
    check_host_process(spec, old, networked=_has_networks(tx, spec))
    check_dependencies(tx, spec, old)
    if spec.HasField("endpoint") and spec.endpoint != old.endpoint:
        port_checks.check_conflicts(tx, spec.endpoint, service.id)
    moved = list(spec.networks) != list(old.networks)
    if moved and list(spec.task.networks) == list(old.task.networks):
        # The old field for networks: it may be emptied, but not filled again.
        raise UnimplementedError("networks must be migrated to TaskSpec before being changed")
    references.check_secrets_exist(tx, spec.task.container)
    references.check_configs_exist(tx, spec.task.container)
    if spec.WhichOneof("mode") != old.WhichOneof("mode"):
        raise UnimplementedError("service mode change is not allowed")
    if spec.annotations.name != old.annotations.name:
        raise UnimplementedError("renaming services is not supported")


def _check_managers(tx: WriteTx, service: api.Service, old: api.Service | None = None) -> None:
    """Reject a newly used option that an older manager would ignore if it became the leader."""
    stored = [] if old is None else options.in_use(options.of_service(old.spec))
    for option in options.in_use(options.of_service(service.spec)):
        if option.feature and option not in stored:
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
    if service.ByteSize() > MAX_BYTES - _BESIDE_SPECS:
        service.ClearField("previous_spec")  # better no way back than no way on
        service.ClearField("previous_spec_version")
    # Tasks made from this spec bear this number; that the object's own version is then already
    # higher does not matter, since the two are never compared.
    service.spec_version.CopyFrom(service.meta.version)
    service.ClearField("update_status")


def _roll_back(service: api.Service) -> None:
    """Swap the spec with the one before it, so that a second time brings it back."""
    if not service.HasField("previous_spec"):
        raise FailedPreconditionError(f"service {service.id} does not have a previous spec")
    now = api.Service(spec=service.spec, spec_version=service.spec_version)
    service.spec.CopyFrom(service.previous_spec)
    service.spec_version.CopyFrom(service.previous_spec_version)
    service.previous_spec.CopyFrom(now.spec)
    service.previous_spec_version.CopyFrom(now.spec_version)
    service.update_status.Clear()
    service.update_status.state = api.UpdateStatus.UpdateState.ROLLBACK_STARTED
    service.update_status.message = "manually requested rollback"


def _selected(service: api.Service, wanted: api.ListServicesRequest.Filters) -> bool:
    annotations = service.spec.annotations
    return (
        filters.is_one_of(annotations.name, wanted.names)
        and filters.has_prefix(annotations.name, wanted.name_prefixes)
        and filters.has_prefix(service.id, wanted.id_prefixes)
        and filters.has_labels(annotations.labels, wanted.labels)
        and filters.is_one_of(filters.runtime(service.spec.task), wanted.runtimes)
    )


def _status(
    view: ReadTx, service_id: str, unreachable: int
) -> api.ListServiceStatusesResponse.ServiceStatus:
    """How many tasks it wants, has running and, if it is a job, has completed.

    A service that is gone wants none; its last tasks are counted as long as they run.
    `unreachable` is the number of its tasks that were last seen running on nodes that are down.
    """
    status = api.ListServiceStatusesResponse.ServiceStatus(service_id=service_id)
    service = view.services.get(service_id)
    if service is None or services.is_replicated(service):
        is_running = by.task_state(api.TaskState.RUNNING)
        status.running_tasks = view.tasks.count(by.service(service_id), is_running) - unreachable
        status.desired_tasks = service.spec.replicated.replicas if service is not None else 0
        return status
    found = view.tasks.find(by.service(service_id))
    if service.HasField("job_status"):
        iteration = services.job_iteration(service)
        found = [task for task in found if _is_of_iteration(task, iteration)]
        status.completed_tasks = sum(map(tasks.has_completed, found))
    status.running_tasks = sum(
        tasks.is_running(task) and not tasks.is_unreachable(task) for task in found
    )
    if services.is_replicated_job(service):
        status.desired_tasks = service.spec.replicated_job.max_concurrent
    else:
        status.desired_tasks = sum(_is_desired(task) for task in found)
    return status


def _is_of_iteration(task: api.Task, iteration: int) -> bool:
    is_of_run = task.HasField("job_iteration") and not runs.is_failure_hook(task)
    return is_of_run and task.job_iteration.index == iteration


def _is_desired(task: api.Task) -> bool:
    """Whether the task counts as desired, for a service with a task on every node."""
    if task.desired_state == api.TaskState.COMPLETE:
        return not tasks.has_completed(task)
    return task.desired_state == api.TaskState.RUNNING
