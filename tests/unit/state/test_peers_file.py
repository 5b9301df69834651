"""The saved list of managers."""

import pytest

from swarmd.errors import CorruptStateError
from swarmd.state import peers_file
from swarmd.state.peers_file import Remote

A, B = (Remote(name, f"10.0.0.{name}:4242") for name in "12")


def test_file_uses_the_swarmkit_format(tmp_path) -> None:
    path = tmp_path / "state.json"
    peers_file.save(path, [B, A, Remote("", "host:1")])
    expected = (
        '[{"addr": "host:1"}, {"node_id": "1", "addr": "10.0.0.1:4242"},'
        ' {"node_id": "2", "addr": "10.0.0.2:4242"}]'
    )
    assert expected == path.read_text()
    assert [Remote("", "host:1"), A, B] == peers_file.load(path)


def test_missing_file_and_null_load_as_empty(tmp_path) -> None:
    assert [] == peers_file.load(tmp_path / "state.json")
    (tmp_path / "null.json").write_text("null")
    assert [] == peers_file.load(tmp_path / "null.json")


@pytest.mark.parametrize("text", ["", "{", '{"a": 1}', '["x"]', '[{"addr": 3}]', "[{}]", "\udcff"])
def test_corrupt_file_is_rejected(tmp_path, text) -> None:
    path = tmp_path / "state.json"
    path.write_bytes(text.encode(errors="surrogateescape"))
    with pytest.raises(CorruptStateError, match=r"state\.json"):
        peers_file.load(path)


@pytest.mark.parametrize("text", [None, "", "\udcff"])
def test_copy_replaces_a_missing_or_damaged_file(tmp_path, text) -> None:
    path, remotes = tmp_path / "state.json", [Remote("m1", "10.0.0.1:4242")]
    (tmp_path / "worker").mkdir()
    peers_file.save(path, remotes)
    path.unlink()
    if text is not None:
        path.write_bytes(text.encode(errors="surrogateescape"))
    assert remotes == peers_file.load(path)
