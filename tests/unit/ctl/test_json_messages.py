"""The typed views of the daily commands match the protobuf messages."""

import pytest

from swarmd.api import json_form
from swarmd.api.protos import condition_pb2, deployments_pb2, programs_pb2, proxy_pb2
from swarmd.ctl import json_messages

RESPONSES = (
    programs_pb2.GetTargetsResponse,
    programs_pb2.ListProgramsResponse,
    proxy_pb2.ListDomainsResponse,
    condition_pb2.GetConditionResponse,
    deployments_pb2.StartDeploymentResponse,
    deployments_pb2.GetDeploymentResponse,
)


def check(view, descriptor):
    for name, nested in view._nested.items():
        field, default = descriptor.fields_by_name[name], getattr(view, name)
        if nested:
            check(nested, field.message_type)
        if field.enum_type:
            assert default == field.enum_type.values_by_number[0].name
        else:
            assert not default, name
            assert field.is_repeated == isinstance(default, tuple | dict), name


@pytest.mark.parametrize("response", RESPONSES, ids=lambda kind: kind.__name__)
def test_fields_exist_and_have_their_defaults(response):
    check(getattr(json_messages, response.__name__), response.DESCRIPTOR)


def test_nested_and_unknown_fields():
    sent = programs_pb2.Program(state={"replicas": [{"slot": 2}], "other_releases": {"r": 1}})
    program = json_messages.Program(json_form.encode(sent) | {"from_a_later_version": {}})
    assert [2] == [replica.slot for replica in program.state.replicas]
    assert ({"r": 1}, 0.0) == (program.state.other_releases, program.state.last_failure.at)
    assert not program.details
