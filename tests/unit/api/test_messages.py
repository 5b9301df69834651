"""`swarmd.api` exports all of SwarmKit's messages and enums."""

import importlib
from pathlib import Path

import pytest

from swarmd import api
from swarmd.api import protos

PACKAGE = "docker.swarmkit.v1"
FILES = [
    file
    for path in sorted(Path(protos.__file__).parent.glob("*_pb2.py"))
    if (file := importlib.import_module(f"{protos.__name__}.{path.stem}")).DESCRIPTOR.package
    == PACKAGE
]


@pytest.mark.parametrize("file", FILES, ids=lambda file: file.__name__.rpartition(".")[2])
def test_all_protobuf_types_are_exported(file):
    names = [*file.DESCRIPTOR.message_types_by_name, *file.DESCRIPTOR.enum_types_by_name]
    assert [getattr(file, name) for name in names] == [getattr(api, name) for name in names]


def test_enum_members_are_cached():
    for enum in (api.TaskState, api.NodeStatus.State, api.LogStream, api.WatchActionKind):
        assert dict(enum.items()).items() <= vars(enum).items()


def test_unknown_name_raises_attribute_error():
    with pytest.raises(AttributeError, match="Nothing"):
        api.Nothing  # noqa: B018
