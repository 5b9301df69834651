"""A viewer receives neither a task's output nor the values of a service's variables."""

import pytest

from swarmd import api
from swarmd.api.protos.access_pb2 import Grant
from swarmd.api.protos.alerts_pb2 import Alert
from swarmd.api.protos.deployments_pb2 import Deployment, GetDeploymentResponse
from swarmd.api.protos.explain_pb2 import ExplainServiceResponse
from swarmd.api.protos.governor_pb2 import Breaker
from swarmd.api.protos.journal_pb2 import JournalEntry
from swarmd.api.protos.maintenance_pb2 import PlanResponse
from swarmd.api.protos.revisions_pb2 import (
    ListRevisionsResponse,
    ListStackRevisionsResponse,
    Revision,
)
from swarmd.rules import labels
from swarmd.security.identity import UnixAccount
from swarmd.store import MemoryBackend, Store
from tests.fakes.clock import FakeClock
from tests.support.objects import builders
from tests.support.objects.store_helpers import add
from workers.manager.control.access import operations
from workers.manager.control.access.permissions import Permissions
from workers.manager.control.access.responses import Filter

VALUE, OUTPUT, STACK = "correct-horse", "battery-staple", "bookshop"
SPEC = api.ServiceSpec(
    annotations={"name": "bookshop_web", "labels": {labels.STACK: STACK}},
    task={"container": {"env": [f"KEY={VALUE}", f"APP={STACK}"]}},
    replicated={"replicas": 1},
)
TASK = {"spec": SPEC.task, "service_annotations": SPEC.annotations, "service_id": "web"}
MEMBERS = [{"name": "bookshop_web", "service_id": "web"}]
QUOTING = {
    "error": lambda text: api.Task(**TASK, status={"err": text, "message": text}),
    "move": lambda text: api.Task(**TASK, annotations={"labels": {"swarmd.move-error": text}}),
    "update": lambda text: api.Service(id="web", spec=SPEC, update_status={"message": text}),
    "journal": lambda text: JournalEntry(service_id="web", why=text),
    "alert": lambda text: Alert(service_id="web", message=text),
    "breaker": lambda text: Breaker(id="web", reason=text),
    "deployment": lambda text: Deployment(members=MEMBERS, cause=text, warnings=[text]),
    "rollback": lambda text: Deployment(rollback_members=MEMBERS, failures=[{"message": text}]),
    "progress": lambda text: GetDeploymentResponse(
        progress=[{"service": {"id": "web", "spec": SPEC}, "reasons": [text]}]
    ),
    "explain": lambda text: ExplainServiceResponse(waiting=[{"task_id": "task", "said": text}]),
    "plan": lambda text: PlanResponse(changes=[{"service_id": "web", "reason": text}]),
    "node": lambda text: api.Node(
        id="node",
        description={"engine": {"plugins": [{"type": "Problem", "name": f"tasks: {text}"}]}},
    ),
}


@pytest.fixture
async def view():
    """Provide the filter of a cluster whose service has the value only in an old revision."""
    async with Store(MemoryBackend(), FakeClock()) as store:
        service = builders.service("bookshop_web", labels={labels.STACK: STACK})
        service.id = "web"
        revision = Revision(id="web-1", service_id="web", number=1, spec=SPEC)
        await add(store, service, revision, api.Task(id="task", node_id="node", **TASK))

        def apply(response, role=Grant.VIEWER, stack=""):
            grants = [Grant(user="anna", role=role, stack=stack)]
            return Filter(store.view(), Permissions(UnixAccount("anna"), grants)).apply(response)

        yield apply


@pytest.mark.parametrize("kind", QUOTING)
@pytest.mark.parametrize(
    ("text", "expected"),
    [
        (f"3 health checks failed in a row: {OUTPUT}", "3 health checks failed in a row: REDACTED"),
        (f"unhealthy container: {OUTPUT}=REDACTED", "unhealthy container: REDACTED"),
        (f"not ready; last status: {OUTPUT}", "not ready: REDACTED"),
        (f"cannot run {VALUE}", "cannot run ***"),
    ],
)
def test_quoted_error_is_redacted_for_viewers_only(view, kind, text, expected):
    response = QUOTING[kind](text)
    shown = str(view(response))
    assert expected in shown
    assert VALUE not in shown
    assert OUTPUT not in shown
    assert response == view(response, Grant.DEPLOYER)


def test_task_problem_of_a_node_is_hidden_from_the_users_of_one_stack(view):
    node = QUOTING["node"]
    assert node("REDACTED") == view(node("cannot manage task bank_db.1"), Grant.DEPLOYER, STACK)


def test_interpolated_settings_are_masked_and_an_operator_can_still_scale(view):
    service = api.Service(id="web", spec=SPEC)
    spec, header = service.spec, {"headers.Authorization": f"Bearer {VALUE}"}
    for texts in (
        spec.annotations.labels,
        spec.task.container.labels,
        spec.task.log_driver.options,
    ):
        texts.update(header)
    spec.task.container.mounts.add(volume_options={"driver_config": {"options": header}})
    task = api.Task(
        spec=spec.task, service_annotations=spec.annotations, log_driver=spec.task.log_driver
    )
    for response in (service, task, Revision(spec=spec)):
        assert VALUE not in str(view(response))
    shown = view(service).spec
    assert "bookshop_web" == shown.annotations.name
    assert {labels.STACK: STACK, "headers.Authorization": "Bearer ***"} == shown.annotations.labels
    shown.replicated.replicas = 2
    assert spec.task == operations.match(spec, shown, is_redacted=True).task


def test_viewer_learns_no_value_from_a_rollback_target_or_a_digest(view):
    response = ListRevisionsResponse(rollback={"spec": SPEC})
    assert VALUE not in str(view(response))
    assert VALUE in str(view(response, Grant.DEPLOYER, STACK))
    assert view(ListRevisionsResponse(rollback={"refusal": "none"}), stack=STACK).rollback.refusal
    assert not view(ListStackRevisionsResponse(rejected={"bookshop_web": b"x"})).rejected
