"""Convert files as a user who cannot read every directory that they refer to."""

import os
import pwd
import tempfile
from pathlib import Path

import pytest

from swarmd.ctl.commands.stack import converters  # noqa: F401  nobody may be unable to import it
from tests.support.objects.conversion import Workspace

UNIT = "[Service]\nExecStart=/bin/true\n"
DENIED = "cannot be read: Permission denied; run the command as its owner or with sudo"


@pytest.fixture
def workspace(monkeypatch):
    """Provide a workspace of a regular user, with the private home directory of alice."""
    uid = os.geteuid()
    os.seteuid(uid or pwd.getpwnam("nobody").pw_uid)
    try:
        with tempfile.TemporaryDirectory() as directory:
            home = Path(directory, "alice")
            home.mkdir(mode=0)
            account = pwd.struct_passwd(("alice", "x", 4711, 4711, "", str(home), "/bin/sh"))
            monkeypatch.setattr(pwd, "getpwnam", {"alice": account}.__getitem__)
            yield Workspace(Path(directory))
    finally:
        os.seteuid(uid)


def test_copy_of_a_unit_does_not_need_the_home_of_its_user(workspace):
    workspace.write({"a.service": UNIT, "a.service.d/b.conf": "[Service]\nEnvironment=A=b\n"})
    result = workspace.convert(
        "systemd", workspace.root / "a.service", "--run-as=alice", "--no-pin"
    )
    assert ("alice", ["A=b"]) == (result.container().user, result.container().env)


@pytest.mark.parametrize("unit", ["a.service", "{}/alice/.config/systemd/user/a.service"])
def test_unit_in_a_private_home_is_not_reported_as_missing(workspace, unit):
    with pytest.raises(ValueError, match=f"alice/.config/systemd/user.*: {DENIED}"):
        workspace.convert("systemd", unit.format(workspace.root), "--run-as=alice")


@pytest.mark.parametrize("directory", [".", "etc/systemd/system"])
def test_drop_ins_that_apply_must_be_readable(workspace, directory):
    workspace.write({f"{directory}/a.service": UNIT})
    (workspace.root / directory / "a.service.d").mkdir(mode=0)
    with pytest.raises(ValueError, match=f"a.service.d: {DENIED}"):
        workspace.convert("systemd", workspace.root / directory / "a.service")


@pytest.mark.parametrize("kind", ["crontab", "supervisor"])
def test_file_in_a_private_home_names_the_fix(workspace, kind):
    with pytest.raises(ValueError, match=f"alice/file: {DENIED}"):
        workspace.convert(kind, workspace.root / "alice/file")


@pytest.mark.parametrize("pattern", ["alice/a.conf", "alice/conf.d/*.conf", "*/*.conf"])
def test_unreadable_include_directory_is_reported(workspace, pattern):
    workspace.write({"main.conf": f"[include]\nfiles={pattern}\n"})
    result = workspace.convert("supervisor", workspace.root / "main.conf", "--run-as=alice")
    assert f"main.conf:2: alice {DENIED}" in result.warnings
