"""Detection of the etcd executable and its version."""

import platform
from pathlib import Path

import pytest

from swarmd.errors import CannotBootError
from swarmd.system.distribution import ETCD_RELEASES
from swarmd.system.etcd_program import EtcdProgram, etcd_unavailable_reason, find_etcd


def install(directory: Path, *lines: str) -> Path:
    """Install a shell script named `etcd`."""
    path = directory / "etcd"
    path.write_text("\n".join(("#!/bin/sh", *lines, "")))
    path.chmod(0o755)
    return path


@pytest.fixture
def directory(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    monkeypatch.setenv("PATH", str(tmp_path))
    return tmp_path


@pytest.mark.parametrize("version", ["3.4.0", "3.4.23", "3.5.16", "3.6.0-rc.4", "4.0.1", "10.0.0"])
def test_supported_version_is_found(directory: Path, version: str):
    path = install(directory, f"echo 'etcd Version: {version}'; echo 'Git SHA: x'")
    assert EtcdProgram(str(path), version.partition("-")[0]) == find_etcd()
    assert "" == etcd_unavailable_reason("auto")


@pytest.mark.parametrize(
    ("lines", "message"),
    [
        (("echo 'etcd Version: 3.3.25'",), "is etcd 3.3.25: 3.4 or newer is needed"),
        (("echo hello",), "is etcd of an unknown version: 3.4 or newer is needed"),
        (("exit 3",), "is etcd of an unknown version"),
        (("printf '\\377\\376'",), "is etcd of an unknown version"),
    ],
)
def test_old_or_unknown_version_is_rejected(directory: Path, lines: tuple[str, ...], message: str):
    path = install(directory, *lines)
    with pytest.raises(CannotBootError) as raised:
        find_etcd()
    assert f"{path} {message}" in str(raised.value)
    assert str(raised.value).endswith(f"Fix: replace it with a release from {ETCD_RELEASES}")


def test_broken_executable_is_reported(directory: Path):
    path = directory / "etcd"
    path.write_bytes(b"\x7fELF no program")
    path.chmod(0o755)
    with pytest.raises(CannotBootError, match="does not report its version"):
        find_etcd()


@pytest.mark.parametrize(
    ("name", "fix"), [("debian", "apt-get install etcd-server"), ("rhel", "download etcd from")]
)
def test_missing_etcd_suggests_installation(
    directory: Path, monkeypatch: pytest.MonkeyPatch, name: str, fix: str
):
    monkeypatch.setattr(platform, "freedesktop_os_release", lambda: {"ID": name})
    with pytest.raises(CannotBootError, match=f"not on PATH. Fix: {fix}"):
        find_etcd()
    install(directory, "echo 'etcd Version: 3.4.23'")
    assert "3.4.23" == find_etcd().version


def test_version_is_cached_until_the_file_changes(directory: Path):
    path = install(directory, f"echo run >> {directory}/calls; echo 'etcd Version: 3.3.1'")
    for _ in range(3):
        assert "3.3.1" in etcd_unavailable_reason("auto")
    assert "run\n" == (directory / "calls").read_text()
    path.write_text(path.read_text().replace("3.3.1", "3.5.10"))
    assert "" == etcd_unavailable_reason("auto")


def test_sqlite_store_disables_etcd(directory: Path):
    install(directory, "echo 'etcd Version: 3.4.23'")
    assert "--store sqlite" in etcd_unavailable_reason("sqlite")
