"""What a registry's answer makes of a spec."""

import pytest

from swarmd import api
from swarmd.ctl.client.image_digests import apply_lookup
from swarmd.ctl.client.registry import ResolvedImage

OLD, NEW = "sha256:" + "0" * 64, "sha256:" + "1" * 64
HERE = ("linux", "amd64")


def spec(image: str, *platforms: tuple[str, str]) -> api.ServiceSpec:
    one = api.ServiceSpec()
    one.task.container.image = image
    for os, architecture in platforms:
        one.task.placement.platforms.add(os=os, architecture=architecture)
    return one


PINNED = spec(f"app:latest@{OLD}", HERE)


@pytest.mark.parametrize(
    ("image", "there", "answer", "becomes"),
    [
        ("app", None, ResolvedImage(NEW, (HERE,)), spec(f"app:latest@{NEW}", HERE)),
        ("r:5/app:1", None, ResolvedImage(NEW), spec(f"r:5/app:1@{NEW}")),
        ("app", PINNED, ResolvedImage(NEW), spec(f"app:latest@{NEW}")),
        ("app", PINNED, ResolvedImage(OLD), PINNED),
        ("app", PINNED, "r is silent", PINNED),
        ("app:2", PINNED, "r is silent", spec("app:2")),
        ("app", spec("app:latest"), "r is silent", spec("app")),
        ("app", None, "r is silent", spec("app")),
    ],
    ids=[
        *("new", "with its own registry", "moved", "unmoved", "silent", "another tag"),
        *("never pinned", "new, and silent"),
    ],
)
def test_an_image_is_pinned_or_left(
    image: str, there: api.ServiceSpec | None, answer: ResolvedImage | str, becomes: api.ServiceSpec
):
    wanted = spec(image)
    said = apply_lookup(wanted, there, answer)
    assert becomes == wanted
    assert said.startswith("r is silent: ") == isinstance(answer, str)
