"""Tests for resolving task accounts. They require the users `root` and `nobody`."""

import grp
import os
import pwd

import pytest

from workers.agent.executors.errors import RejectedError
from workers.agent.executors.supervisor.account import resolve

NOBODY = pwd.getpwnam("nobody")
GROUP = grp.getgrall()[1]


@pytest.mark.parametrize("user", ["nobody", str(NOBODY.pw_uid)])
def test_user_by_name_or_id(user: str) -> None:
    account = resolve(user, [], supervisor_uid=0)
    assert (NOBODY.pw_uid, NOBODY.pw_gid, "nobody") == (account.uid, account.gid, account.name)


@pytest.mark.parametrize("group", [GROUP.gr_name, str(GROUP.gr_gid)])
def test_group_by_name_or_id(group: str) -> None:
    account = resolve(f"nobody:{group}", [], supervisor_uid=0)
    assert (NOBODY.pw_uid, GROUP.gr_gid) == (account.uid, account.gid)


def test_supplementary_groups_are_added() -> None:
    assert GROUP.gr_gid in resolve("nobody", [GROUP.gr_name], supervisor_uid=0).groups


def test_default_is_the_supervisord_user() -> None:
    assert NOBODY.pw_uid == resolve("", [], supervisor_uid=NOBODY.pw_uid).uid


def test_supervisord_user_needs_no_passwd_entry() -> None:
    account = resolve("", [], supervisor_uid=54321)
    assert (54321, os.getgid(), "54321", "/") == (
        account.uid,
        account.gid,
        account.name,
        account.home,
    )


def test_unknown_uid_requires_a_group() -> None:
    account = resolve("54321:54322", [], supervisor_uid=0)
    assert (54321, 54322, (54322,)) == (account.uid, account.gid, account.groups)
    with pytest.raises(RejectedError, match="also requires a group"):
        resolve("54321", [], supervisor_uid=0)


@pytest.mark.parametrize("user", ["nosuchuser", "nobody:nosuchgroup"])
def test_unknown_user_or_group_is_rejected(user: str) -> None:
    with pytest.raises(RejectedError, match=r"there is no"):
        resolve(user, [], supervisor_uid=0)


def test_non_root_node_rejects_another_user() -> None:
    with pytest.raises(RejectedError, match=r"runs as 1 and cannot run a program as 65534$"):
        resolve("nobody", [], supervisor_uid=1)


def test_non_root_node_rejects_supplementary_groups() -> None:
    other = max({group.gr_gid for group in grp.getgrall()} - {os.getgid(), *os.getgroups()})
    with pytest.raises(RejectedError, match=r"^groups: "):
        resolve("nobody", [str(other)], supervisor_uid=NOBODY.pw_uid)


def test_non_root_node_rejects_another_primary_group(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("os.getgroups", lambda: [4712])
    with pytest.raises(RejectedError, match="cannot switch to group 4712"):
        resolve("4711:4712", [], 4711)
