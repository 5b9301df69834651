"""Tests for building and displaying volume specs."""

from typing import Any

import click
import pytest

from swarmd import api
from swarmd.ctl.commands import volume_spec
from swarmd.ctl.commands.volume import create

Scope = api.VolumeAccessMode.Scope
Sharing = api.VolumeAccessMode.Sharing


def parse_spec(*args: str) -> api.VolumeSpec:
    flags = create.make_context("create", [*args, "data"]).params
    return volume_spec.build_spec(flags["name_argument"], flags, {"key": "id"})


def test_defaults_match_docker() -> None:
    spec = parse_spec("-d", "ebs")
    assert ("data", "ebs") == (spec.annotations.name, spec.driver.name)
    assert (Scope.SINGLE_NODE, Sharing.NONE) == (spec.access_mode.scope, spec.access_mode.sharing)
    assert "block" == spec.access_mode.WhichOneof("access_type")
    assert not spec.HasField("AccessibilityRequirements")
    assert not spec.HasField("capacity_range")


def test_every_flag_is_applied() -> None:
    spec = parse_spec(
        *("-d", "ebs", "-o", "a=b", "-o", "c=d,e", "--label", "x=y", "--group", "g"),
        *("--type", "mount", "--scope", "multi", "--sharing", "onewriter"),
        *("--availability", "pause", "--required-bytes", "10G", "--limit-bytes", "1t"),
        *("--topology-required", "region=R1,zone=Z1", "--topology-preferred", "zone=Z2"),
    )
    assert {"a": "b", "c": "d,e"} == dict(spec.driver.options)
    assert ({"x": "y"}, "g") == (dict(spec.annotations.labels), spec.group)
    mode = spec.access_mode
    assert (Scope.MULTI_NODE, Sharing.ONE_WRITER) == (mode.scope, mode.sharing)
    assert "mount" == mode.WhichOneof("access_type")
    assert api.VolumeSpec.VolumeAvailability.PAUSE == spec.availability
    assert (10 << 30, 1 << 40) == (
        spec.capacity_range.required_bytes,
        spec.capacity_range.limit_bytes,
    )
    requirements = spec.AccessibilityRequirements
    assert [{"region": "R1", "zone": "Z1"}] == [
        dict(topology.segments) for topology in requirements.requisite
    ]
    assert [{"zone": "Z2"}] == [dict(topology.segments) for topology in requirements.preferred]
    assert [("key", "id")] == [(ref.key, ref.secret) for ref in spec.secrets]


@pytest.mark.parametrize(
    ("args", "reason"),
    [
        (["-d", "e", "--topology-required", "zone"], "'zone' is not KEY=VALUE"),
        (["-d", "e", "--required-bytes", "much"], "'much' is not a size"),
        (["-d", "e", "--opt", "x"], "'x' is not KEY=VALUE"),
        (["-d", "e", "--scope", "some"], "'some' is not one of"),
    ],
)
def test_invalid_flag_value_is_rejected(args: list[str], reason: str) -> None:
    with pytest.raises(click.UsageError, match=reason):
        parse_spec(*args)


@pytest.mark.parametrize(
    ("argument", "flag", "driver", "reason"),
    [
        (None, None, "e", "a volume needs a name"),
        ("data", None, None, "use --driver"),
        ("data", "data", "e", "conflicts with the VOLUME argument"),
    ],
)
def test_one_name_and_a_driver_are_required(
    argument: str | None, flag: str | None, driver: str | None, reason: str
) -> None:
    with pytest.raises(click.UsageError, match=reason):
        volume_spec.new_volume_name(argument, flag, driver)
    assert "data" == volume_spec.new_volume_name("data", None, "e")


def make_volume(count: int = 0, **fields: Any) -> api.Volume:
    volume = api.Volume(id="v", spec={"annotations": {"name": "data"}, "driver": {"name": "e"}})
    volume.MergeFrom(api.Volume(**fields))
    for number in range(count):
        volume.publish_status.add(node_id=f"n{number}", message="why")
    return volume


CREATED = {"volume_info": {"volume_id": "disk"}}


@pytest.mark.parametrize(
    ("volume", "status"),
    [
        (make_volume(), "pending creation"),
        (make_volume(**CREATED), "created"),
        (make_volume(1, **CREATED), "in use (1 node)"),
        (make_volume(2, **CREATED), "in use (2 nodes)"),
        (make_volume(pending_delete=True, **CREATED), "pending removal"),
    ],
)
def test_status_matches_docker(volume: api.Volume, status: str) -> None:
    assert status == volume_spec.volume_fields(volume)["Status"]


def test_details_include_error_and_node_status() -> None:
    volume = make_volume(1, **CREATED)
    volume.spec.annotations.indices.add(key="swarmd.failure", val="error deleting volume: no")
    details = volume_spec.volume_details(volume, {"n0": "host-0"})
    assert "error deleting volume: no" == details["Error"]
    assert {"host-0": "pending-publish why"} == details["Nodes"]
