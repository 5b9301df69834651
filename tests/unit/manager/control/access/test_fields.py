"""The table of what a deployer may set is complete."""

from collections.abc import Iterator

from google.protobuf.descriptor import Descriptor

from swarmd import api
from swarmd.api.protos.exec_pb2 import ExecRequest
from swarmd.rules import labels
from swarmd.rules.settings import options
from workers.manager.control.access import fields

ROOTS = (api.ServiceSpec, api.SecretSpec, api.ConfigSpec, api.NetworkSpec, ExecRequest)


def reachable(message: Descriptor) -> Iterator[Descriptor]:
    """Yield a message and those inside it. A field for admins covers everything below it."""
    yield message
    for field in message.fields:
        child, rule = field.message_type, fields.FIELDS.get(message.name, {}).get(field.name)
        if child and not child.GetOptions().map_entry and not isinstance(rule, fields.AdminOnly):
            yield from reachable(child)


MESSAGES = {message for root in ROOTS for message in reachable(root.DESCRIPTOR)}


def test_every_field_is_classified():
    declared = {f"{message.name}.{field.name}" for message in MESSAGES for field in message.fields}
    assert declared == {f"{kind}.{name}" for kind, rules in fields.FIELDS.items() for name in rules}


def test_message_names_are_unique():
    assert sorted(fields.FIELDS) == sorted(message.name for message in MESSAGES)


def test_every_driver_and_map_has_a_check():
    unchecked = [
        field.full_name
        for message in MESSAGES - {api.Driver.DESCRIPTOR}
        for field in message.fields
        if (child := field.message_type)
        and (child is api.Driver.DESCRIPTOR or child.GetOptions().map_entry)
        and fields.FIELDS[message.name][field.name] is fields.allow
    ]
    assert [] == unchecked


def test_every_option_is_classified():
    assert set(options.OPTIONS) == set(fields.OPTIONS)


def test_every_label_is_classified():
    declared = {value for name, value in vars(labels).items() if name.isupper()}
    assert set() == declared - options.BY_LABEL.keys() - fields.LABELS.keys()
