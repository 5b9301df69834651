"""Preview a deployment by making its changes in a transaction that is then abandoned.

The preview therefore passes or fails exactly the checks that the deployment does.
"""

from random import Random

from swarmd import api
from swarmd.api import services, tasks
from swarmd.api.protos.revisions_pb2 import GetPreviewRequest, GetPreviewResponse, RevisionNote
from swarmd.common import ids
from swarmd.errors import InvalidArgumentError, SwarmError
from swarmd.store import Store, WriteTx, by
from workers.manager.common.history.stack_history import stack_of
from workers.manager.common.placement import local_data
from workers.manager.common.placement.data_changes import DataChanges
from workers.manager.common.placement.dirty import is_dirty
from workers.manager.control import domain_checks, env_formats, service_writes
from workers.manager.control.service_checks import check_service_spec


async def find_outdated_tasks(
    store: Store, request: GetPreviewRequest, note: RevisionNote, rng: Random
) -> GetPreviewResponse:
    """Return the tasks that the changes would replace, and the data that would stay behind."""
    outdated: dict[str, str] = {}
    response = GetPreviewResponse()

    def try_changes(tx: WriteTx) -> None:
        with tx.trial():
            service_writes.restore_defaults(tx, *request.specs)
            _check_data(tx, request, note.origin).report(response)
            for service_id in request.removed_service_ids:
                tx.services.delete(service_id)
            for spec in request.specs:
                _select_env_formats(tx, spec, response)
                try:
                    outdated.update(_try_spec(tx, spec, note, rng))
                except SwarmError as error:
                    name = spec.annotations.name
                    raise InvalidArgumentError(f"service {name}: {error}") from error

    await store.update(try_changes)
    response.outdated_task_ids.extend(outdated)
    response.data_notices.update({key: notice for key, notice in outdated.items() if notice})
    return response


def _check_data(tx: WriteTx, request: GetPreviewRequest, origin: api.Service.Origin) -> DataChanges:
    dropped = map(tx.services.get, (*request.removed_service_ids, *request.omitted_service_ids))
    existing = list(filter(None, dropped))
    for spec in request.specs:
        existing += tx.services.find(by.name(spec.annotations.name))
    data = DataChanges(
        tx, request.specs, existing, origin, is_pruned=not request.omitted_service_ids
    )
    data.check(allows_empty=request.empty_data)
    return data


def _select_env_formats(tx: WriteTx, spec: api.ServiceSpec, response: GetPreviewResponse) -> None:
    old = next(iter(tx.services.find(by.name(spec.annotations.name))), None)
    was_same = old is not None and old.spec == spec
    response.warnings.extend(env_formats.select_for_deployment(tx, spec, old))
    if old is not None and was_same and old.spec != spec:
        response.also_changed_ids.append(old.id)


def _try_spec(
    tx: WriteTx, spec: api.ServiceSpec, note: RevisionNote, rng: Random
) -> dict[str, str]:
    _assume_payloads(tx, spec.task.container)
    if certificate := domain_checks.lacks_certificate(tx, spec):
        stand_in = api.SecretSpec(annotations=api.Annotations(name=certificate))
        tx.secrets.create(api.Secret(id=ids.new_id(rng), spec=stand_in))
    name = spec.annotations.name
    old = next(iter(tx.services.find(by.name(name))), None)
    if old is None or stack_of(old.spec) != stack_of(spec):
        service_writes.recreate(tx, spec, note, rng)
        return {}
    if spec == old.spec:
        return {}
    check_service_spec(spec)
    service = service_writes.set_spec(tx, old, spec, note, is_deployment=True)
    if services.is_job(service) or services.update_paused(service):
        return {}
    return {
        task.id: local_data.left_by_update(tx, task, service)
        for task in tx.tasks.find(by.service(service.id))
        if tasks.is_wanted(task) and is_dirty(service, task, tx.nodes.get(task.node_id))
    }


def _assume_payloads(tx: WriteTx, container: api.ContainerSpec) -> None:
    """Create empty stand-ins for the secrets and configs that the deployment would create."""
    for secret in container.secrets:
        if secret.secret_id and tx.secrets.get(secret.secret_id) is None:
            name = api.Annotations(name=secret.secret_name)
            tx.secrets.create(
                api.Secret(id=secret.secret_id, spec=api.SecretSpec(annotations=name))
            )
    for config in container.configs:
        if config.config_id and tx.configs.get(config.config_id) is None:
            name = api.Annotations(name=config.config_name)
            tx.configs.create(
                api.Config(id=config.config_id, spec=api.ConfigSpec(annotations=name))
            )
