"""The typed views of the daily commands match the protobuf messages."""

from swarmd.api.protos import deployments_pb2, programs_pb2
from swarmd.ctl import json_messages
from swarmd.rules import json_form


def test_nested_and_unknown_fields():
    sent = programs_pb2.Program(state={"replicas": [{"slot": 2}], "other_releases": {"r": 1}})
    program = json_messages.Program(json_form.encode(sent) | {"from_a_later_version": {}})
    assert [2] == [replica.slot for replica in program.state.replicas]
    assert ({"r": 1}, 0.0) == (program.state.other_releases, program.state.last_failure.at)
    assert not program.details


def test_enums_and_times():
    sent = deployments_pb2.Deployment(state="FAILED", meta={"created_at": {"seconds": 5}})
    deployment = json_messages.Deployment(json_form.encode(sent))
    assert ("FAILED", "DEPLOY") == (deployment.state, deployment.action)
    assert (5.0, 0.0) == (deployment.meta.created_at, deployment.since)
