"""Tests for applying registry lookups to service specs."""

import pytest

from swarmd import api
from swarmd.ctl.client.image_digests import apply_lookup
from swarmd.ctl.client.registry import ResolvedImage

OLD, NEW = "sha256:" + "0" * 64, "sha256:" + "1" * 64
AMD64 = ("linux", "amd64")


def make_spec(image: str, *platforms: tuple[str, str]) -> api.ServiceSpec:
    spec = api.ServiceSpec()
    spec.task.container.image = image
    for os, architecture in platforms:
        spec.task.placement.platforms.add(os=os, architecture=architecture)
    return spec


PINNED = make_spec(f"app:latest@{OLD}", AMD64)


@pytest.mark.parametrize(
    ("image", "current", "result", "expected"),
    [
        ("app", None, ResolvedImage(NEW, (AMD64,)), make_spec(f"app:latest@{NEW}", AMD64)),
        ("r:5/app:1", None, ResolvedImage(NEW), make_spec(f"r:5/app:1@{NEW}")),
        ("app", PINNED, ResolvedImage(NEW), make_spec(f"app:latest@{NEW}")),
        ("app", PINNED, ResolvedImage(OLD), PINNED),
        ("app", PINNED, "timeout", PINNED),
        ("app:2", PINNED, "timeout", make_spec("app:2")),
        ("app", make_spec("app:latest"), "timeout", make_spec("app")),
        ("app", None, "timeout", make_spec("app")),
    ],
    ids=[
        *("new", "private registry", "digest changed", "digest unchanged", "timeout"),
        *("timeout with new tag", "timeout without digest", "timeout on create"),
    ],
)
def test_lookup_result_is_applied(
    image: str,
    current: api.ServiceSpec | None,
    result: ResolvedImage | str,
    expected: api.ServiceSpec,
):
    spec = make_spec(image)
    warning = apply_lookup(spec, current, result)
    assert expected == spec
    assert warning.startswith("timeout: ") == isinstance(result, str)
