"""Tests for the description that a node reports while its engine is unreachable."""

from pathlib import Path

from swarmd import api
from tests.fakes.clock import FakeClock
from workers.agent.executors.docker.description import from_info
from workers.agent.executors.docker.description_cache import DescriptionCache

GPU = {"NamedResourceSpec": {"Kind": "GPU", "Value": "a"}}
DESCRIPTION = from_info({"Labels": ["disk=ssd"], "GenericResources": [GPU]})


def summarize(description: api.NodeDescription | None) -> tuple[dict[str, str], int, int]:
    assert description is not None
    return (
        dict(description.engine.labels),
        len(description.resources.generic),
        len(description.engine.plugins),
    )


def test_plugins_expire_but_gpus_and_labels_remain(tmp_path: Path) -> None:
    cache = DescriptionCache(tmp_path / "seen", "unix:///d", clock := FakeClock())
    assert cache.load() is None
    cache.save(DESCRIPTION)
    assert ({"disk": "ssd"}, 1, 1) == summarize(cache.load())
    clock.advance(seconds=61)
    assert ({"disk": "ssd"}, 1, 0) == summarize(cache.load())
    cache.save(DESCRIPTION)
    assert DESCRIPTION == cache.load()


def test_cache_survives_an_agent_restart(tmp_path: Path) -> None:
    DescriptionCache(tmp_path / "seen", "unix:///d", FakeClock()).save(DESCRIPTION)
    DescriptionCache(tmp_path / "seen", "unix:///e", FakeClock()).save(from_info({}))
    assert DESCRIPTION == DescriptionCache(tmp_path / "seen", "unix:///d", FakeClock()).load()


def test_corrupt_file_is_ignored(tmp_path: Path) -> None:
    for content in ("", "[]", '{"unix:///d": {"engine": 7}}', '{"unix:///d": 7}', "\udce4"):
        (tmp_path / "seen").write_text(content, errors="surrogateescape")
        assert DescriptionCache(tmp_path / "seen", "unix:///d", FakeClock()).load() is None
