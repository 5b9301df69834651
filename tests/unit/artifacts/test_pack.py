"""The archives of local directories."""

import io
import os
import tarfile
from pathlib import Path

import pytest

from swarmd.artifacts import limits
from swarmd.artifacts.limits import ArtifactError
from swarmd.artifacts.pack import LocalArtifact


def write(root: Path, *names: str, mode: int = 0o644) -> Path:
    for name in names:
        (root / name).parent.mkdir(parents=True, exist_ok=True)
        (root / name).write_text(name)
        (root / name).chmod(mode)
    return root


def pack(path: Path) -> bytes:
    artifact = LocalArtifact(path)
    content = b"".join(artifact.chunks())
    assert artifact.size == len(content)
    return content


def modes(path: Path) -> dict[str, int]:
    with tarfile.open(fileobj=io.BytesIO(pack(path))) as archive:
        return {member.name: member.mode for member in archive if not member.isdir()}


def test_archive_depends_only_on_content(tmp_path):
    names = ("b", "a/" + "é" * 100, "a/c")
    first = write(tmp_path / "first", *names)
    second = write(tmp_path / "second", *reversed(names), ".git/HEAD", mode=0o664)
    os.utime(second / "b", (1, 1))
    assert pack(first) == pack(second)
    (second / "b").write_text("c")
    assert pack(first) != pack(second)


def test_executable_and_private_files_stay_so(tmp_path):
    write(tmp_path, "run", mode=0o775)
    write(tmp_path, "key", mode=0o600)
    assert {"run": 0o755, "key": 0o600} == modes(tmp_path)


def test_ignore_file(tmp_path):
    kept = ("build", "src/notes", "src/docs/a.md", "docs/deep/a.md")
    write(tmp_path, *kept, "src/build/x", "notes", "docs/a.md", "src/a.log", "src/__pycache__/x")
    (tmp_path / ".swarmdignore").write_text("# comment\nbuild/\n/notes\ndocs/*.md\r\n*.log\n")
    assert set(kept) == set(modes(tmp_path))
    (tmp_path / ".swarmdignore").write_text("!keep")
    with pytest.raises(ArtifactError, match="not supported"):
        pack(tmp_path)


def test_unusable_directories(tmp_path):
    with pytest.raises(ArtifactError, match="is empty"):
        pack(tmp_path)
    (tmp_path / "python").symlink_to("/usr/bin/python3")
    with pytest.raises(ArtifactError, match=r"python points outside.*\.swarmdignore"):
        pack(tmp_path)
    with (tmp_path / "big").open("wb") as file:
        file.truncate(limits.MAX_BYTES)
    with pytest.raises(ArtifactError, match="size limit of 2 GiB"):
        pack(tmp_path)


def test_file_that_changes_is_reported(tmp_path):
    artifact = LocalArtifact(write(tmp_path, "log"))
    (tmp_path / "log").write_text("longer")
    with pytest.raises(ArtifactError, match="changed while"):
        list(artifact.chunks())
