"""The archives of local directories."""

import hashlib
import io
import json
import os
import random
import shutil
import subprocess
import tarfile
import tempfile
from pathlib import Path

import pytest

from swarmd.features.artifacts import limits
from swarmd.features.artifacts.limits import ArtifactError
from swarmd.features.artifacts.pack import LocalArtifact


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
    ignored = (".git/HEAD", ".hg/store", ".svn/format")
    second = write(tmp_path / "second", *reversed(names), *ignored, mode=0o664)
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


def test_checksum_is_the_same_as_in_earlier_releases(tmp_path):
    write(tmp_path, "a/b", "a/c.log", "é", "indented", "dotted", "a/dotted", "a/.swarmdignore")
    (tmp_path / "a").chmod(0o755)
    (tmp_path / ".swarmdignore").write_text("\ufeff**/*.log\n  indented\t\n./dotted\n")
    assert "345b24e81491a26a" == hashlib.sha256(pack(tmp_path)).hexdigest()[:16]


@pytest.mark.parametrize("length", [1, 98, 99, 100, 101, 255])
def test_headers_are_those_of_tarfile(tmp_path, length):
    """Versions before 0.9.0 used it, and a different byte would cause a new release."""
    write(tmp_path, f"{'d' * length}/{'x' * 254}/y", "é" * (length // 2) + "e", mode=0o700)
    (tmp_path / ("\udcff" * length)).write_bytes(bytes(512 * length))
    (tmp_path / ("l" * length)).symlink_to("t" * length)
    content, expected = pack(tmp_path), io.BytesIO()
    with (
        tarfile.open(fileobj=io.BytesIO(content)) as archive,
        tarfile.open(fileobj=expected, mode="w", format=tarfile.GNU_FORMAT) as copy,
    ):
        for member in archive:
            info = tarfile.TarInfo(member.name)
            info.type, info.mode = member.type, member.mode
            info.size, info.linkname = member.size, member.linkname
            copy.addfile(info, archive.extractfile(member) if member.isfile() else None)
        assert expected.getvalue() + bytes(1024) == content


def git(root: Path, *args: str) -> str:
    if shutil.which("git") is None:
        pytest.skip("not installed: git")
    return os.fsdecode(subprocess.check_output(["git", "-C", root, *args]))


NAMES = ("a", "b", "ab", "a.log", "b.log", "f.1", "#x", "!y", "sp ace", "a ", "é", "]", "-", "a\nb")
PARTS = (
    *("a", "b", "a", "b", "*", "*", "**", "***", "?", "??", "a*", "*b", "*.log", "a?b", "\\a", "é"),
    *("[^a]*.log", "[!a]", "[a-c]", "[c-a]", "*.[[:digit:]]", "[[:alpha:]-]", "[![:punct:]]*"),
    *("\\#x", "#x", "\\!y", "sp\\ ace", "a\\ ", "a ", "[]]", "[\\]a]", "[a\\-c]", "[--a]", "[a"),
    *(
        "a[!x]b",
        "a[/]b",
        "a\\/b",
        "[[:nothing:]]",
        "a\\",
        "[[a]",
        "[!]]",
        "[]-a]",
        "[^]",
        "b**a",
        "",
    ),
)


@pytest.mark.parametrize("seed", range(3))
def test_patterns_match_as_in_git(tmp_path, seed):
    directories = ("", "d/", "d/a/", "d/a/b/", "ba/", "ba/a/")
    paths = {directory + name for directory in directories for name in NAMES}
    write(tmp_path, "keep", *(path for path in paths if f"{path}/" not in directories))
    git(tmp_path, "init", "-q")
    rng = random.Random(seed)
    for _ in range(100):
        lines = [
            rng.choice(["", "", "!"])
            + rng.choice(["", "", "/", "d/", "**/"])
            + "/".join(rng.choices(PARTS, k=rng.choice([1, 1, 1, 2, 3])))
            + rng.choice(["", "", "", "/"])
            for _ in range(rng.randint(1, 6))
        ]
        (tmp_path / ".swarmdignore").write_text("\n".join([*lines, "!/keep"]))
        listed = git(tmp_path, "ls-files", "-zo", "-X.swarmdignore").split("\0")
        assert set(listed) - {"", ".swarmdignore"} == set(modes(tmp_path)), lines


@pytest.mark.parametrize("is_repository", [True, False])
def test_files_that_git_ignores_are_found(tmp_path, is_repository):
    write(tmp_path, "app", ".env", "data/a", "data/b", "src/app", "src/a.log", "src/b.tmp")
    write(tmp_path, "node_modules/a/index.js", "src/dist/app.js", "src/keep.log")
    (tmp_path / ".gitignore").write_text(".env\n/data\n*.log\nnode_modules\ndist/*\n**/dist/*\n")
    (tmp_path / "src/.gitignore").write_text("*.tmp\n!keep.log\n")
    if is_repository:
        git(tmp_path, "init", "-q")
    assert [".env", "data/", "src/a.log", "src/b.tmp"] == LocalArtifact(tmp_path).ignored_by_git()
    (tmp_path / ".swarmdignore").write_text(".env\n!data/\n!*.log\n!src/\n")
    assert ["src/b.tmp"] == LocalArtifact(tmp_path).ignored_by_git()


def test_directory_inside_a_repository(tmp_path):
    write(tmp_path, "app/run", "app/.env", "app/tracked.env", "out/a/run", "out/b", "site/index")
    (tmp_path / ".gitignore").write_text("*.env\nout/\nsite/*\n")
    git(tmp_path, "init", "-q")
    git(tmp_path, "add", "-f", "app/tracked.env")
    assert [".env"] == LocalArtifact(tmp_path / "app").ignored_by_git()
    for build_directory in ("out", "out/a", "site"):
        assert [] == LocalArtifact(tmp_path / build_directory).ignored_by_git()


def test_link_error_names_the_end_of_the_chain(tmp_path):
    (root := tmp_path / "app").mkdir()
    (root / "python").symlink_to("python3")
    (root / "python3").symlink_to(tmp_path / "outside")
    with pytest.raises(ArtifactError, match=f"link python points outside.* to {tmp_path}/outside;"):
        pack(root)
    (root / "python3").unlink()
    (root / "python3").symlink_to(root / "inside")
    with pytest.raises(ArtifactError, match="python3 has the absolute target"):
        pack(root)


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


def names(artifact: LocalArtifact) -> set[str]:
    with tarfile.open(fileobj=io.BytesIO(b"".join(artifact.chunks()))) as archive:
        return {member.name for member in archive if not member.isdir()}


@pytest.mark.parametrize(
    ("patterns", "confirmed"),
    [
        ("", set()),
        ("!*\n!conf/**", set()),
        ("!conf/token\n!env/", {"conf/token", "env/pyvenv.cfg"}),
    ],
)
def test_private_files_and_virtual_environments_are_omitted(tmp_path, patterns, confirmed):
    root = write(tmp_path / "app", "run", "conf/token", "env/pyvenv.cfg")
    write(tmp_path, "outside")
    (root / "link").symlink_to("conf/token")
    (root / ".env").symlink_to(tmp_path / "outside")
    (root / ".swarmdignore").write_text(patterns)
    private = [root / "link", root / ".env", root / "missing"]
    assert {"run", *confirmed} == names(LocalArtifact(root, private))


@pytest.mark.parametrize("owner", ["no repository", "same user", "another user"])
def test_ignored_secrets_are_found(owner):
    secrets = [".env", "config/master.key", "id", "local/account.json", "web/.env.production"]
    others = ("run", ".env.example", "local/notes", "node_modules/a/.env", "vendor/a/test.key")
    with tempfile.TemporaryDirectory() as name:
        root = write(Path(name, "app"), *secrets, *others)
        key = f"-----BEGIN OPENSSH PRIVATE KEY-----\n{'A' * 64}"
        (root / "id").write_text(key)
        (root / "local/account.json").write_text(json.dumps({"key": key}))
        patterns = ".env*\n!.env.example\n*.key\nid\nlocal\nnode_modules\nvendor\n"
        if owner == "no repository":
            (root / ".gitignore").write_text(patterns)
        else:
            git(root.parent, "init", "-q")
            (root.parent / ".git/info/exclude").write_text(patterns)
        if owner == "another user":
            if os.getuid():
                pytest.skip("requires root")
            subprocess.run(["chown", "-R", "games:", name], check=True)
        assert secrets == LocalArtifact(root).secrets()
        (root / ".swarmdignore").write_text(".env*\n!config/master.key\n!local/**\n")
        assert ["id", "local/account.json"] == LocalArtifact(root).secrets()


@pytest.mark.parametrize("state", ["no repository", "untracked", "tracked"])
def test_secrets_are_found_without_an_ignore_rule(tmp_path, state):
    secrets = [".env", ".env.bak", "deploy_id", "tls/site.key", "web/.env.production"]
    others = ("run", "tls/site.pem", "web/run", "web/.env.local.example", "vendor/a/.env")
    root = write(tmp_path / "app", *secrets, *others)
    (root / "deploy_id").write_text(f"-----BEGIN OPENSSH PRIVATE KEY-----\n{'A' * 64}")
    if state != "no repository":
        git(root, "init", "-q")
        git(root, "add", "." if state == "tracked" else "run")
    assert LocalArtifact(root).secrets() == ([] if state == "tracked" else secrets)
    assert LocalArtifact(root).ignored_by_git() == []
