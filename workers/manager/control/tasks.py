"""Task handlers."""

from swarmd import api
from swarmd.errors import NotFoundError
from swarmd.store import ReadTx, by, task_name
from workers.manager.common.placement.dirty import is_dirty
from workers.manager.control import filters
from workers.manager.control.handlers import Context, Handlers, invalid_argument


class Tasks(Handlers):
    async def GetTask(self, request: api.GetTaskRequest, context: Context) -> api.GetTaskResponse:
        if not request.task_id:
            raise invalid_argument()
        task = self._store.view().tasks.get(request.task_id)
        if task is None:
            raise NotFoundError("task", request.task_id)
        return api.GetTaskResponse(task=task)

    async def ListTasks(
        self, request: api.ListTasksRequest, context: Context
    ) -> api.ListTasksResponse:
        criteria, view = request.filters, self._store.view()
        query = filters.query_first(
            (by.name, criteria.names),
            (by.name_prefix, criteria.name_prefixes),
            (by.id_prefix, criteria.id_prefixes),
            (by.service, criteria.service_ids),
            (by.runtime, criteria.runtimes),
            (by.node, criteria.node_ids),
            (by.desired_state, criteria.desired_states),
        )
        tasks = view.tasks.find(query)
        if request.HasField("filters"):
            tasks = [task for task in tasks if _matches(task, criteria)]
        if criteria.up_to_date:
            tasks = [task for task in tasks if self._is_up_to_date(task, view)]
        return api.ListTasksResponse(tasks=tasks)

    async def RemoveTask(
        self, request: api.RemoveTaskRequest, context: Context
    ) -> api.RemoveTaskResponse:
        if not request.task_id:
            raise invalid_argument()
        await self._store.update(lambda tx: tx.tasks.delete(request.task_id))
        return api.RemoveTaskResponse()

    def _is_up_to_date(self, task: api.Task, view: ReadTx) -> bool:
        """Return whether the task's service exists and an update would not replace the task."""
        service = view.services.get(task.service_id)
        node = view.nodes.get(task.node_id)
        return service is not None and not is_dirty(service, task, node)


def _matches(task: api.Task, criteria: api.ListTasksRequest.Filters) -> bool:
    return (
        filters.has_prefix(task.id, criteria.id_prefixes)
        and filters.has_labels(task.service_annotations.labels, criteria.labels)
        and filters.is_one_of(task.service_id, criteria.service_ids)
        and filters.is_one_of(task.node_id, criteria.node_ids)
        and filters.is_one_of(filters.runtime(task.spec), criteria.runtimes)
        and filters.is_one_of(task.desired_state, criteria.desired_states)
        and _matches_name(task, criteria)
    )


def _matches_name(task: api.Task, criteria: api.ListTasksRequest.Filters) -> bool:
    if not (criteria.names or criteria.name_prefixes):
        return True  # avoid building thousands of names in the common case
    name = task_name(task)
    return filters.is_one_of(name, criteria.names) and filters.has_prefix(
        name, criteria.name_prefixes
    )
