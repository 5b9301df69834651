"""Read release files, which dpkg-deb and tar create."""

import shutil
import subprocess

import pytest

from swarmd.ctl.servers.packages import Package, uninterrupted
from swarmd.errors import InvalidArgumentError


def debian_package(directory, name):
    if not shutil.which("dpkg-deb"):
        pytest.skip("requires dpkg-deb")
    (directory / "tree/DEBIAN").mkdir(parents=True)
    (directory / "tree/DEBIAN/control").write_text(f"Package: {name}\nVersion: 0.6.1\n")
    command = ["dpkg-deb", "--nocheck", "-Zgzip", "--build", "tree", "file"]
    subprocess.run(command, cwd=directory, check=True)
    return directory / "file"


def bundle(directory, name):
    (directory / f"{name}-0").mkdir()
    (directory / f"{name}-0/bundle.env").write_text('version="0.6.1"\npython_versions="3.13"\n')
    subprocess.run(["tar", "-czf", "file", f"{name}-0"], cwd=directory, check=True)
    return directory / "file"


@pytest.mark.parametrize("create", [debian_package, bundle])
def test_only_a_complete_file_has_a_version(tmp_path, create):
    path = create(tmp_path, "swarmd")
    package = Package.read(path)
    assert package.version == "0.6.1"
    for size in range(len(package.content) - 1):  # the last byte may be padding
        path.write_bytes(package.content[:size])
        with pytest.raises(InvalidArgumentError, match="not a complete swarmd package"):
            Package.read(path)


@pytest.mark.parametrize("create", [debian_package, bundle])
def test_package_of_another_program_is_rejected(tmp_path, create):
    with pytest.raises(InvalidArgumentError, match="that deploy/build writes"):
        Package.read(create(tmp_path, "swarmd2"))


def test_missing_file_is_named(tmp_path):
    with pytest.raises(InvalidArgumentError, match="absent: No such file"):
        Package.read(tmp_path / "absent")


def test_script_finishes_after_its_reader_has_exited(tmp_path):
    command = ["sh", "-ec", uninterrupted("cat; echo unpacking; touch finished")]
    pipe = subprocess.PIPE
    with subprocess.Popen(command, cwd=tmp_path, stdin=pipe, stdout=pipe) as process:
        process.stdout.close()
    assert (tmp_path / "finished").exists()
