"""deploy/install in a DESTDIR, with the package downloads left out. See also tests/packages."""

import os
import re
import shutil
import subprocess
import sys

import pytest

from tests.support.paths import ROOT
from tests.support.versions.releases import (
    RELEASES,
    UpgradableNode,
    check_out,
    install_release,
    switch_release,
)

WITHOUT_DOWNLOADS = """
make_venv() { mkdir -p "$1/bin" && ln -s /bin/true "$1/bin/python" && echo "$@" >"$1/pyvenv.cfg"; }
install_locked() { install -Dt "$1/lib/python3/site-packages/swarmd" supervisord.conf swarmd/*.py; }
"""


@pytest.fixture
def install(tmp_path):
    clone = tmp_path / "clone"
    shutil.copytree(ROOT / "deploy", clone / "deploy")
    for name in ("README.md", "CHANGELOG.md", "SECURITY.md", "pyproject.toml", "supervisord.conf"):
        shutil.copy(ROOT / name, clone)
    for name in ("docs", "swarmd"):
        (clone / name).mkdir()
    (clone / "swarmd/system").mkdir()
    shutil.copy(ROOT / "swarmd/system/versions.py", clone / "swarmd/system")
    with (clone / "deploy/python.sh").open("a") as script:
        script.write(WITHOUT_DOWNLOADS)

    def run(*arguments, version="0.9.0"):
        (clone / "swarmd/__init__.py").write_text(f'__version__ = "{version}"\n')
        environment = os.environ | {"DESTDIR": str(tmp_path)}
        subprocess.run([clone / "deploy/install", *arguments], env=environment, check=True)

    return run


@pytest.mark.parametrize("local_change", ["", "; a local change\n"])
def test_back_keeps_the_unit_commands_and_the_settings(install, tmp_path, local_change):
    conf = tmp_path / "etc/swarmd/supervisord.conf"
    install(version="0.8.0")
    conf.write_text(conf.read_text() + local_change)
    install()
    upgraded = conf.read_text()
    assert "command=/opt/swarmd/bin/swarmd run" in upgraded
    assert upgraded.endswith(local_change)

    install("--back")
    assert (tmp_path / "opt/swarmd/current").resolve().name.startswith("0.8.0")
    assert (tmp_path / "opt/swarmd/latest").resolve().name.startswith("0.9.0")
    assert upgraded == conf.read_text()
    install("--back")
    assert (tmp_path / "opt/swarmd/current").resolve().name.startswith("0.9.0")


@pytest.mark.parametrize("local_change", ["", "; a local change\n"])
def test_upgrade_removes_the_stored_prefix_of_the_command(install, tmp_path, local_change):
    conf = tmp_path / "etc/swarmd/supervisord.conf"
    install(version="0.2.0")
    plain = conf.read_text() + local_change
    conf.write_text(plain.replace("command=", "command=/opt/swarmd/latest/bin/swarmd unit exec "))
    install()
    assert plain == conf.read_text()


def test_back_is_refused_beyond_the_previous_version(install, tmp_path, capfd):
    install(version="0.7.0")
    install()
    before = list_files(tmp_path)
    with pytest.raises(subprocess.CalledProcessError):
        install("--back")
    assert "back to swarmd 0.7.0: 0.9.0 can only go back to 0.8.0" in capfd.readouterr().err
    assert before == list_files(tmp_path)


@pytest.mark.parametrize(
    ("started", "running", "refusal"),
    [
        ("0.7.0", "0.7.0", r"swarmd 0.7.0 or its programs are running(?s:.*)first install 0.8.0"),
        ("0.5.0", "0.8.0", r"supervisord \(pid \d+\) still runs the plugin of swarmd 0.5.0"),
        ("0.6.0", "0.8.0", ""),
    ],
    ids=["old-node", "old-plugin", "supported"],
)
def test_live_upgrade_depends_on_the_running_releases(
    install, tmp_path, capfd, *, started, running, refusal
):
    def install_real(version):
        install(version=version)
        directory = (tmp_path / "opt/swarmd/current").resolve()
        (directory / "bin/python").unlink()
        shutil.rmtree(directory / "lib")
        return install_release(check_out(RELEASES[version], node.root / version), directory)

    def check_refusal():
        before = list_files(tmp_path)
        with pytest.raises(subprocess.CalledProcessError):
            install()
        assert re.search(refusal, capfd.readouterr().err)
        assert before == list_files(tmp_path)

    with UpgradableNode() as node:
        releases = {version: install_real(version) for version in sorted({started, running})}
        node.use(releases[started])
        node.start()
        node.wait_running(node.create_service("sleep", "10000"), 1)
        if running != started:
            switch_release(node, releases[running])
        if refusal:
            check_refusal()
            node.swarmd("stop").check_returncode()  # The program keeps running.
            check_refusal()
            node.swarmd("stop", "--tasks").check_returncode()
        install()
    assert (tmp_path / "opt/swarmd/current").resolve().name.startswith("0.9.0")


def list_files(root):
    paths = (path for name in ("opt", "etc") for path in (root / name).rglob("*"))
    return {path: path.lstat().st_mtime_ns for path in paths}


def test_third_installation_deletes_the_oldest_release(install, tmp_path):
    for version in ("0.9.0", "0.9.1", "0.9.2"):
        install(version=version)
    releases = sorted((tmp_path / "opt/swarmd/releases").iterdir())
    assert ["0.9.1", "0.9.2"] == [release.name.partition("-")[0] for release in releases]
    assert releases == [(tmp_path / "opt/swarmd" / n).resolve() for n in ("previous", "current")]


def test_needrestart_exemption_is_installed_and_removed(install, tmp_path):
    install()
    assert (
        r"swarmd\.service$)} = 0" in (tmp_path / "etc/needrestart/conf.d/swarmd.conf").read_text()
    )
    install("--remove")
    assert [] == [path for path in (tmp_path / "etc").rglob("*") if path.is_file()]


def test_release_is_flushed_before_it_becomes_current(install, tmp_path, monkeypatch):
    sync = tmp_path / "sync"
    sync.write_text(f'#!/bin/sh\n[ "$1" != -f ] || echo $(ls "$2") >>{tmp_path}/flushed\n')
    sync.chmod(0o755)
    monkeypatch.setenv("PATH", str(tmp_path), prepend=":")
    install()
    flushed = (tmp_path / "flushed").read_text().splitlines()
    assert ["releases", *["bin current latest releases"] * 2] == flushed


def test_edited_needrestart_exemption_is_kept(install, tmp_path):
    exemption = tmp_path / "etc/needrestart/conf.d/swarmd.conf"
    install()
    exemption.write_text("1;\n")
    install(version="0.9.1")
    assert exemption.read_text() == "1;\n"


def fake_python(path, version):
    """Create an interpreter that reports another version."""
    patch = f"import sys; sys.version_info = {version}; sys.executable = '{path}'"
    path.write_text(f'#!/bin/sh\nexec {sys.executable} -c "{patch}; $2"\n')
    path.chmod(0o755)
    return path


@pytest.mark.parametrize("version", [(3, 12), (3, 99)])
def test_python_variable_selects_the_interpreter(install, tmp_path, monkeypatch, version):
    python = fake_python(tmp_path / "python", version)
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("PYTHON", "./python")
    install()
    assert (tmp_path / "opt/swarmd/current/pyvenv.cfg").read_text().split()[1] == str(python)


@pytest.mark.parametrize("name", ["old", "missing"])
def test_unusable_python_variable_is_rejected(install, tmp_path, monkeypatch, capfd, name):
    problem = {"old": "is 3.9: swarmd needs Python 3.11", "missing": "is not a Python"}[name]
    fake_python(tmp_path / "old", (3, 9))
    monkeypatch.setenv("PYTHON", str(tmp_path / name))
    with pytest.raises(subprocess.CalledProcessError):
        install()
    assert f"PYTHON={tmp_path / name} {problem}" in capfd.readouterr().err
    assert not (tmp_path / "opt").exists()


@pytest.mark.parametrize(
    ("os_release", "hint"),
    [
        ("ID=ubuntu\nID_LIKE=debian", "apt-get install python3.11-venv"),
        ('ID="rocky"\nID_LIKE="rhel centos fedora"', "dnf install python3.12"),
        ('ID="amzn"\nID_LIKE="fedora"', "dnf install python3.11"),
        ('ID="opensuse-leap"\nID_LIKE="suse opensuse"', "zypper install python311"),
        ("ID=other", "this system's package manager"),
    ],
)
def test_python_hint_follows_os_release(tmp_path, os_release, hint):
    (tmp_path / "os-release").write_text(os_release)
    environment = os.environ | {"OS_RELEASE": str(tmp_path / "os-release")}
    command = ["bash", "-c", ". deploy/python.sh; python_hint"]
    assert hint in subprocess.check_output(command, cwd=ROOT, env=environment, text=True)
