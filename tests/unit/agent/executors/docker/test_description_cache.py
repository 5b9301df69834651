"""What a node tells of an engine that does not answer."""

from pathlib import Path

from swarmd import api
from tests.fakes.clock import FakeClock
from workers.agent.executors.docker.description import from_info
from workers.agent.executors.docker.description_cache import DescriptionCache

GPU = {"NamedResourceSpec": {"Kind": "GPU", "Value": "a"}}
TOLD = from_info({"Labels": ["disk=ssd"], "GenericResources": [GPU]})


def kept(found: api.NodeDescription | None) -> tuple[dict[str, str], int, int]:
    assert found is not None
    return dict(found.engine.labels), len(found.resources.generic), len(found.engine.plugins)


def test_its_gpus_and_labels_stay_and_new_tasks_go_elsewhere_after_a_minute(tmp_path: Path) -> None:
    seen = DescriptionCache(tmp_path / "seen", "unix:///d", clock := FakeClock())
    assert seen.load() is None
    seen.save(TOLD)
    assert ({"disk": "ssd"}, 1, 1) == kept(seen.load())
    clock.advance(seconds=61)
    assert ({"disk": "ssd"}, 1, 0) == kept(seen.load())
    seen.save(TOLD)
    assert TOLD == seen.load()


def test_the_next_agent_knows_it_too(tmp_path: Path) -> None:
    DescriptionCache(tmp_path / "seen", "unix:///d", FakeClock()).save(TOLD)
    DescriptionCache(tmp_path / "seen", "unix:///e", FakeClock()).save(from_info({}))
    assert TOLD == DescriptionCache(tmp_path / "seen", "unix:///d", FakeClock()).load()


def test_a_damaged_file_counts_as_none(tmp_path: Path) -> None:
    for damage in ("", "[]", '{"unix:///d": {"engine": 7}}', '{"unix:///d": 7}', "\udce4"):
        (tmp_path / "seen").write_text(damage, errors="surrogateescape")
        assert DescriptionCache(tmp_path / "seen", "unix:///d", FakeClock()).load() is None
