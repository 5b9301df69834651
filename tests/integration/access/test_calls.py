"""The gRPC rules, as a client sees them that sends any request it likes."""

import asyncio
import tempfile
from pathlib import Path

import pytest
from google.protobuf.message_factory import GetMessageClass
from grpc import aio

from swarmd import api
from swarmd.api.protos.access_pb2 import Grant, RemoveGrantsRequest
from swarmd.api.protos.deployments_pb2 import Deployment, StartDeploymentRequest
from swarmd.api.protos.journal_pb2 import ListJournalRequest
from swarmd.api.protos.node_calls_pb2 import CallFrame
from swarmd.api.protos.revisions_pb2 import RestoreStackRequest
from swarmd.api.protos.signals_pb2 import SignalRequest
from swarmd.errors import InvalidArgumentError
from swarmd.rpc.channel import dial_control
from swarmd.rpc.updates import update_object
from swarmd.rules.settings import options
from swarmd.security.identity import UnixAccount
from tests.fakes.in_process_manager import in_process_manager
from tests.support.nodes.role_client import METHODS, VALUE, Client
from workers.manager.control.access import audit, grants, methods
from workers.manager.control.access.permissions import Permissions
from workers.manager.control.access.responses import Filter


@pytest.fixture
async def admin():
    with tempfile.TemporaryDirectory(prefix="swd") as name:
        async with (
            in_process_manager(Path(name)) as manager,
            await dial_control(manager.config.listen_control_api) as channel,
        ):
            yield Client(channel)


def test_every_method_is_classified():
    classified = {f"{service}.{name}" for service, rules in methods.RULES.items() for name in rules}
    assert METHODS.keys() == classified


async def test_user_without_a_role_can_call_nothing(admin):
    await admin.grant(Grant.ADMIN)
    for name in METHODS:
        assert "requires a role" in await Client(admin.channel, "otto").refusal(name)


async def test_deployer_of_the_whole_cluster_cannot_administer_it(admin):
    deployer = await admin.grant(Grant.DEPLOYER)
    for name in (
        *("Access.CreateGrants", "Access.RecordRefusal", "Artifacts.ReadUpload", "Backup.Take"),
        *("CA.GetUnlockKey", "CreateVolume", "Dispatcher.Assignments", "ListResources"),
        *("NodeCA.IssueNodeCertificate", "NodeCalls.AnswerCall", "Quorum.Join", "RemoveNode"),
        *("ResourceAllocator.AttachNetwork", "Settings.UpdateSettings", "UpdateCluster"),
        *("UpdateNode", "LogBroker.ListenSubscriptions", "Discovery.Follow", "NodeCalls.CallNode"),
    ):
        assert (await deployer.refusal(name)).endswith("requires the admin role")


async def test_objects_of_another_stack_cannot_be_named(admin):
    service, config = await admin.create_service("bank"), await admin.create_config("bank")
    task = await admin.wait_task(service)
    deployer = await admin.grant(Grant.DEPLOYER, "shop")
    values = {"service_id": service.id, "task_id": task.id, "config_id": config.id}
    values |= {"services": [service.id], "task_ids": [task.id], "service_ids": [service.id]}
    values |= {"removed_service_ids": [service.id]}
    for name, method in METHODS.items():
        for field in values.keys() & method.input_type.fields_by_name.keys():
            if name not in ("Governor.ListBreakers", "States.ListStates"):  # they are filtered
                await deployer.refusal(name, **{field: values[field]})
    for selector in ({"service_ids": [service.id]}, {"task_ids": [task.id]}, {"node_ids": ["n"]}):
        await deployer.refusal("Logs.SubscribeLogs", selector=selector)
    signal = SignalRequest(task_ids=[task.id], signal=9).SerializeToString()
    opening = CallFrame.Open(operation="signal", request=signal)
    assert "send signal 9 to bank_web" in await deployer.refusal("NodeCalls.CallNode", open=opening)
    opening.operation = "reload"
    assert "reload bank_web" in await deployer.refusal("NodeCalls.CallNode", open=opening)
    for name in ("Releases.ListStackRevisions", "Releases.RestoreStack"):
        await deployer.refusal(name, GetMessageClass(METHODS[name].input_type)(name="bank"))
    await deployer.refusal("Deployments.StartRemoval", stacks=["bank"])
    await deployer.refusal("Deployments.AwaitChanges", changes=[{"service": {"id": service.id}}])
    for action in Deployment.Action.values():
        subject = "bank_site" if action == Deployment.UPDATE_CONFIG else "bank"
        if action != Deployment.UPDATE_SECRET:
            await deployer.refusal("Deployments.StartDeployment", action=action, subject=subject)


async def test_no_response_to_a_viewer_has_values_tokens_or_other_stacks(admin):
    for stack in ("shop", "bank"):
        service = await admin.create_service(stack, args=[VALUE])
        await admin.wait_task(service)
        await admin.create_config(stack)
        stop = {"id": stack.ljust(25, "0"), "action": Deployment.STOP, "subject": stack}
        await admin.call("Deployments.StartDeployment", **stop)
    viewer = await admin.grant(Grant.VIEWER, "shop")
    seen = ""
    for name, method in METHODS.items():
        if method.name.startswith(("Get", "List")):
            try:
                seen += str(await viewer.call(name))
            except aio.AioRpcError as error:
                seen += error.details()
    assert "shop_web" in seen
    assert "node_cert_expiry" in seen
    assert not [text for text in ("bank", VALUE, "SWMTKN", "PRIVATE KEY") if text in seen]
    await viewer.refusal("Deployments.GetDeployment", id="bank".ljust(25, "0"))


async def test_watch_is_filtered_and_ends_with_the_role(admin):
    viewer = await admin.grant(Grant.VIEWER, "shop")
    watch = viewer.start("Watch.Watch", entries=[{"kind": "service", "action": 1}])
    assert api.WatchMessage() == await watch.read()
    await admin.grant(Grant.VIEWER, "shop")  # the same grant again
    await admin.create_service("bank")
    await admin.create_service("shop")
    (event,) = (await watch.read()).events
    assert "shop_web" == event.object.service.spec.annotations.name
    assert ["KEY=REDACTED"] == event.object.service.spec.task.container.env
    await admin.call("Access.RemoveGrants", RemoveGrantsRequest(user="anna"))
    with pytest.raises(aio.AioRpcError, match="a role of anna was revoked"):
        await watch.read()


async def test_operator_cannot_add_a_change_to_a_restart(admin):
    service = await admin.create_service("shop", user="www-data")
    operator = await admin.grant(Grant.OPERATOR, "shop")
    seen = (await operator.call("GetService", service_id=service.id)).service
    seen.spec.task.force_update += 1
    seen.spec.task.container.user = "root"
    fields = {"service_id": service.id, "service_version": seen.meta.version, "spec": seen.spec}
    assert "requires the deployer role" in await operator.refusal("UpdateService", **fields)


async def test_deployer_cannot_replace_a_config_that_root_reads(admin):
    config = await admin.create_config("shop")
    reference = {"config_id": config.id, "config_name": "shop_site", "file": {"name": "site"}}
    await admin.create_service("shop", configs=[reference])
    deployer = await admin.grant(Grant.DEPLOYER, "shop")
    request = StartDeploymentRequest(
        id=25 * "a", action=Deployment.UPDATE_CONFIG, subject="shop_site", data=b"new"
    )
    await deployer.refusal("Deployments.StartDeployment", request)


@pytest.mark.parametrize("way", ["previous", "revision", "stack", "old client", "removed"])
async def test_root_revision_is_restored_only_by_an_admin(admin, way):
    service = await admin.create_service("shop")

    async def update(client, **fields):
        await client.wait_task(service)
        current = (await client.call("GetService", service_id=service.id)).service
        request = api.UpdateServiceRequest(**fields)
        await update_object(client.call, current, request)

    service.spec.task.container.user = "www-data"
    options.set_option(service.spec, options.OPTIONS["sandbox"], "true")
    deployer = await admin.grant(Grant.DEPLOYER, "shop")
    with pytest.raises(aio.AioRpcError, match="cannot change service shop_web, which has"):
        await update(deployer, spec=service.spec)
    await update(admin, spec=service.spec)
    if way == "removed":
        await admin.create_service("shop", "other")  # the history ends with the last service
        await deployer.call("RemoveService", service_id=service.id)

    async def restore(client):
        if way == "previous":
            await update(client, spec=service.spec, rollback="PREVIOUS")
        elif way == "revision":
            await client.call("Releases.RestoreService", service_id=service.id, number=1)
        elif way == "old client":
            await client.call("Releases.RestoreStack", RestoreStackRequest(name="shop", number=1))
        else:
            request = {"id": 25 * "a", "action": Deployment.ROLLBACK, "subject": "shop"}
            await client.call("Deployments.StartDeployment", revision=1, **request)

    with pytest.raises(aio.AioRpcError, match="cannot restore a privileged revision"):
        await restore(deployer)
    await restore(await admin.grant(Grant.ADMIN, user="otto"))


async def test_failure_action_cannot_restore_a_root_revision(admin):
    """The admin's update waits for a dependency, so the root revision remains the target."""
    await admin.create_service("shop", "db")
    service = await admin.create_service("shop")
    await admin.wait_task(service)

    async def update(client):
        current = (await client.call("GetService", service_id=service.id)).service
        await update_object(client.call, current, api.UpdateServiceRequest(spec=service.spec))

    service.spec.task.container.user = "www-data"
    for name, text in (("sandbox", "true"), ("depends_on", "shop_db")):
        options.set_option(service.spec, options.OPTIONS[name], text)
    await update(admin)
    service.spec.task.container.command[:] = ["false"]
    service.spec.update.failure_action = api.UpdateConfig.ROLLBACK
    with pytest.raises(aio.AioRpcError, match="cannot restore a privileged revision"):
        await update(await admin.grant(Grant.DEPLOYER, "shop"))


async def test_viewer_sees_no_value_in_a_setup_command_or_an_error(admin):
    service = await admin.create_service("shop")
    options.set_option(service.spec, options.OPTIONS["artifact_setup"], f"make KEY={VALUE}")
    task = api.Task(spec=service.spec.task, service_annotations=service.spec.annotations)
    task.status.err = f"cannot run {VALUE}"
    permissions = Permissions(UnixAccount("anna"), [Grant(user="anna", role=Grant.VIEWER)])
    for response in (api.GetTaskResponse(task=task), api.GetServiceResponse(service=service)):
        assert VALUE not in str(Filter(None, permissions).apply(response))


async def test_repeated_refusals_cannot_flood_the_journal(admin):
    viewer = await admin.grant(Grant.VIEWER)
    for number in range(3 * audit.REFUSAL_BURST):
        await viewer.refusal("Access.HoldAdmin", action=f"act {number}")
    await admin.grant(Grant.VIEWER, user="last")
    async with asyncio.timeout(60):
        while "user last" not in str(
            journal := await admin.call("Journal.ListJournal", ListJournalRequest(limit=1000))
        ):
            pass
    refused = [entry for entry in journal.entries if entry.what == "refused"]
    assert audit.REFUSAL_BURST <= len(refused) < 2 * audit.REFUSAL_BURST


@pytest.mark.parametrize(
    ("fields", "message"),
    [
        ({"role": Grant.ADMIN, "stack": "shop"}, "cannot be limited to a stack"),
        ({"role": Grant.DEPLOYER}, "needs --run-as"),
        ({"role": Grant.DEPLOYER, "run_as": ["root"]}, "cannot run tasks as root"),
        ({"role": Grant.DEPLOYER, "run_as": ["00"]}, "cannot run tasks as root"),
        ({"role": Grant.DEPLOYER, "run_as": [str(2**32)]}, "cannot run tasks as root"),
        ({"role": Grant.DEPLOYER, "run_as": ["www-data:root"]}, "invalid --run-as"),
        ({"role": Grant.VIEWER, "run_as": ["www-data"]}, "only to the deployer role"),
        ({"role": Grant.VIEWER, "stack": "*"}, "invalid stack name"),
        ({"role": Grant.VIEWER, "group": "staff"}, "either a user or a group"),
        ({"role": Grant.VIEWER, "user": "UID 1000"}, "invalid name"),
        ({"role": Grant.VIEWER, "user": "root"}, "always an admin"),
        ({"role": 9}, "must be viewer"),
    ],
)
def test_invalid_grant_is_rejected(fields, message):
    with pytest.raises(InvalidArgumentError, match=message):
        grants.validate(Grant(**{"user": "anna", **fields}))


async def test_simultaneous_calls_cannot_exceed_the_replica_cap(admin):
    limits = Grant.Limits(max_replicas=2)
    grant = Grant(user="anna", role=Grant.DEPLOYER, run_as=["www-data"], limits=limits)
    (stored,) = (await admin.call("Access.CreateGrants", grants=[grant])).grants
    assert Grant.VIEWER == stored.role  # for release 0.4.0
    deployer = Client(admin.channel, "anna")

    async def accepted(calls):
        results = await asyncio.gather(*calls, return_exceptions=True)
        assert all("at most 2" in str(item) for item in results if isinstance(item, Exception))
        return [item for item in results if not isinstance(item, Exception)]

    created = await accepted(
        deployer.create_service("shop", name, user="www-data", sandbox="true")
        for name in "abcdefgh"
    )
    assert 2 == len(created)
    streams = [deployer.start("OneOffTasks.RunOneOff", service_id=created[0].id) for _ in range(8)]
    assert 2 == len(await accepted(stream.read() for stream in streams))
