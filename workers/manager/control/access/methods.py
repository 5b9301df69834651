"""The rule of every RPC for callers who are not admins. A method without one is refused."""

from collections.abc import Callable
from typing import Final, NamedTuple

from google.protobuf.descriptor import MethodDescriptor

from swarmd.api.protos.access_pb2 import Grant
from workers.manager.control.access import requests
from workers.manager.control.access.requests import Request, anywhere, cluster_wide, in_stack


class Rule(NamedTuple):
    """`check` raises RefusedError. The journal records the callers of a method that `is_change`."""

    check: Callable[[Request], None]
    is_change: bool = False


def _change(check: Callable[[Request], None]) -> Rule:
    return Rule(check, is_change=True)


_VIEWER, _OPERATOR, _DEPLOYER = Grant.VIEWER, Grant.OPERATOR, Grant.DEPLOYER
_ADMIN: Final = Rule(cluster_wide(Grant.ADMIN))
_ADMIN_CHANGE: Final = _change(_ADMIN.check)
_FILTERED: Final = Rule(lambda _: None)
"""`Gate` requires some role, and `responses` removes what the caller may not see."""
_LISTS: Final = dict.fromkeys(
    (
        *("ListClusters", "ListConfigs", "ListNetworks", "ListNodes"),
        *("ListSecrets", "ListServices", "ListTasks", "ListVolumes"),
    ),
    _FILTERED,
) | {"ListResources": _ADMIN}

RULES: Final[dict[str, dict[str, Rule]]] = {
    "Access": {
        "CreateGrants": _ADMIN,  # these two write their own journal entries
        "RemoveGrants": _ADMIN,
        "GetIdentity": _FILTERED,
        "HoldAdmin": Rule(requests.hold_admin),
        "ListGrants": _ADMIN,
        "RecordRefusal": _ADMIN,
        "RecordSupply": _ADMIN,
    },
    "Alerts": {"ListAlerts": _FILTERED, "TestAlert": _ADMIN},
    "ArtifactRetention": {"DiscardUpload": _ADMIN, "ListRetained": _ADMIN},
    "Artifacts": {
        "Download": _ADMIN,
        "FindUpload": Rule(anywhere(_DEPLOYER)),
        "FreeUploads": _ADMIN,
        "ListCopies": _ADMIN,
        "ListUploads": Rule(cluster_wide(_VIEWER)),
        "ReadUpload": _ADMIN,
        "Resolve": Rule(requests.resolve_artifact),
        "Upload": Rule(anywhere(_DEPLOYER)),
    },
    "Autolock": {"Unlock": _ADMIN},
    "Backup": {"Take": _ADMIN_CHANGE},
    "CA": {"GetRootCACertificate": _FILTERED, "GetUnlockKey": _ADMIN},
    "Condition": {"GetCondition": _FILTERED},
    "Control": {
        **_LISTS,
        "CreateConfig": _change(requests.write_object),
        "CreateExtension": _ADMIN_CHANGE,
        "CreateNetwork": _change(requests.write_object),
        "CreateResource": _ADMIN_CHANGE,
        "CreateSecret": _change(requests.write_object),
        "CreateService": _change(requests.write_object),
        "CreateVolume": _ADMIN_CHANGE,
        "GetCluster": _FILTERED,
        "GetConfig": Rule(requests.read_payload),
        "GetExtension": _ADMIN,
        "GetNetwork": _FILTERED,
        "GetNode": _FILTERED,
        "GetResource": _ADMIN,
        "GetSecret": Rule(requests.read_payload),
        "GetService": Rule(in_stack(_VIEWER)),
        "GetTask": Rule(in_stack(_VIEWER)),
        "GetVolume": Rule(in_stack(_VIEWER)),
        "ListServiceStatuses": Rule(in_stack(_VIEWER)),
        "RemoveConfig": _change(in_stack(_DEPLOYER)),
        "RemoveExtension": _ADMIN_CHANGE,
        "RemoveNetwork": _change(requests.remove_network),
        "RemoveNode": _ADMIN_CHANGE,
        "RemoveResource": _ADMIN_CHANGE,
        "RemoveSecret": _change(in_stack(_DEPLOYER)),
        "RemoveService": _change(in_stack(_DEPLOYER)),
        "RemoveTask": _ADMIN_CHANGE,
        "RemoveVolume": _ADMIN_CHANGE,
        "UpdateCluster": _ADMIN_CHANGE,
        "UpdateConfig": _change(requests.write_object),
        "UpdateNode": _ADMIN_CHANGE,
        "UpdateResource": _ADMIN_CHANGE,
        "UpdateSecret": _change(requests.write_object),
        "UpdateService": _change(requests.update_service),
        "UpdateVolume": _ADMIN_CHANGE,
    },
    "Data": {
        "GetDataMove": Rule(requests.owns_data),
        "ListData": _FILTERED,
        "MoveData": _change(requests.move_data),
        "RemoveData": _change(requests.owns_data),
        "ReportData": _ADMIN,
    },
    "Deployments": {
        "AwaitChanges": Rule(in_stack(_OPERATOR)),
        "CancelDeployment": _change(requests.cancel_deployment),
        "GetDeploymentCheck": Rule(requests.check_deployment),
        "GetDeployment": _FILTERED,
        "GetRollbackPreview": Rule(requests.start_deployment),
        "ListDeployments": _FILTERED,
        "QueueDeployment": Rule(requests.start_deployment),
        "RejectDeployment": Rule(requests.named_stack(_OPERATOR)),
        "StartDeployment": _change(requests.start_deployment),
        "StartOperation": _change(requests.start_operation),
        "StartRemoval": _change(requests.start_removal),
    },
    "Discovery": {"Follow": _ADMIN},
    "Dispatcher": dict.fromkeys(
        ("Assignments", "Heartbeat", "Session", "Tasks", "UpdateTaskStatus", "UpdateVolumeStatus"),
        _ADMIN,
    ),
    "Explain": {
        "ExplainNode": Rule(cluster_wide(_VIEWER)),
        "ExplainService": Rule(in_stack(_VIEWER)),
        "ExplainTask": Rule(in_stack(_VIEWER)),
    },
    "Governor": {"ListBreakers": _FILTERED, "ResumeService": _change(in_stack(_OPERATOR))},
    "Health": {"Check": _FILTERED},
    "Journal": {"ListJournal": Rule(in_stack(_VIEWER)), "WatchJournal": Rule(in_stack(_VIEWER))},
    "LocalStore": {"GetOwnPayloads": _ADMIN},
    "LogBroker": {"ListenSubscriptions": _ADMIN, "PublishLogs": _ADMIN},
    "Logs": {"SubscribeLogs": Rule(requests.subscribe_logs)},
    "Maintenance": {
        "ListHoldings": Rule(cluster_wide(_VIEWER)),
        "PairNodes": _ADMIN_CHANGE,
        "Plan": Rule(cluster_wide(_VIEWER)),
        "Rebalance": _ADMIN_CHANGE,
        "ReplaceTasks": _change(in_stack(_OPERATOR)),
        "Transfer": _ADMIN_CHANGE,
    },
    "NodeCA": {"IssueNodeCertificate": _ADMIN, "NodeCertificateStatus": _ADMIN},
    "NodeCalls": {
        "AnswerCall": _ADMIN,
        "CallNode": _change(requests.call_node),
        "WatchCalls": _ADMIN,
    },
    "NodeLoss": {
        "FollowProbes": _ADMIN,
        "RenewLeases": _ADMIN,
        "ReportProbes": _ADMIN,
        "ResumeRescheduling": _ADMIN_CHANGE,
    },
    "OneOffTasks": {"RunOneOff": Rule(requests.run_one_off)},
    "Pages": _LISTS,
    "Programs": {
        "GetTargets": _FILTERED,  # these two resolve names among the visible services
        "ListPrograms": _FILTERED,
        "ListEvents": Rule(in_stack(_VIEWER)),
        "GetStartedProgram": Rule(cluster_wide(_DEPLOYER)),  # its spec is not redacted
    },
    "Proxy": {
        "FollowSites": _ADMIN,
        "GetProxy": _ADMIN,
        "ListDomains": _FILTERED,
        "RenewDomain": _change(in_stack(_OPERATOR)),
        "ReportSites": _ADMIN,
        "UpdateProxy": _ADMIN_CHANGE,
    },
    "Quorum": {"Join": _ADMIN, "Meet": _ADMIN},
    "Raft": dict.fromkeys(("ProcessRaftMessage", "ResolveAddress", "StreamRaftMessage"), _ADMIN),
    "RaftMembership": {"Join": _ADMIN, "Leave": _ADMIN},
    "Releases": {
        "GetPreview": Rule(requests.preview),
        "GetSecretMatch": Rule(in_stack(_DEPLOYER)),
        "ListRevisions": Rule(in_stack(_VIEWER)),
        "ListStackRevisions": Rule(requests.named_stack(_VIEWER)),
        "PromoteCanary": _change(in_stack(_DEPLOYER)),
        "RestoreService": _change(requests.restore_service),
        "RestoreStack": _change(requests.named_stack(_OPERATOR)),
        "StartCanary": _change(requests.write_object),
    },
    "RemotePort": {"OpenRemotePort": _ADMIN},
    "ResourceAllocator": {"AttachNetwork": _ADMIN, "DetachNetwork": _ADMIN},
    "Settings": {"GetSettings": _FILTERED, "UpdateSettings": _ADMIN_CHANGE},
    "States": {"ListStates": _FILTERED},
    "Watch": {"Watch": _FILTERED},
}


def get_rule(method: MethodDescriptor) -> Rule:
    return RULES.get(method.containing_service.name, {}).get(method.name, _ADMIN)
