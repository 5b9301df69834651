from pathlib import Path

import pytest

from swarmd.ctl import release_links
from swarmd.ctl.daily import stack_names
from swarmd.errors import FailedPreconditionError


def make(root, directories, link=""):
    for name in directories.split():
        (root / name).mkdir(parents=True)
    if link:
        name, target = link.split()
        (root / name).symlink_to(root / target)
    return [root / name for name in directories.split()]


@pytest.mark.parametrize(
    ("directories", "link", "expected"),
    [
        ("shop/releases/1 shop/releases/2", "", True),
        ("shop/releases/1/deploy shop/releases/2/deploy", "", True),
        ("shop/blue shop/green", "shop/current shop/green", True),
        ("shop-1.9 shop-2.0", "shop shop-2.0", True),
        ("builds/3f9c2ab builds/e01d77c", "live builds/3f9c2ab", True),
        ("site1 site2", "", False),
        ("blog shop-2.0", "shop shop-2.0", False),
        ("blog/releases/1 shop/releases/1", "shop/current shop/releases/1", False),
        ("blog/releases/1 shop/releases/2", "shop/current shop/releases/2", False),
    ],
)
def test_releases_of_one_project(tmp_path, directories, link, expected):
    first, second = make(tmp_path, directories, link)
    assert release_links.are_releases(first, second) is expected
    assert release_links.are_releases(second, first) is expected
    assert not release_links.are_releases(first, first)


def test_only_links_beside_the_directory_or_its_parent_are_found(tmp_path):
    (directory,) = make(tmp_path, "shop/releases/1")
    for name in ("far", "shop/current", "shop/releases/newest"):
        (tmp_path / name).symlink_to(directory)
    (tmp_path / "shop/loop").symlink_to("loop")
    assert [link.name for link in release_links.find_links(directory)] == ["current", "newest"]


@pytest.mark.parametrize("pwd", ["", "current", "/nonexistent", "/"])
def test_pwd_of_another_directory_is_ignored(tmp_path, monkeypatch, pwd):
    monkeypatch.chdir(*make(tmp_path, "releases/1", "current releases/1"))
    monkeypatch.setenv("PWD", pwd)
    assert release_links.working_directory() == Path.cwd()


def test_link_does_not_take_over_another_stack(tmp_path):
    blog, _ = make(tmp_path, "blog shop-2", "shop shop-2")
    link = tmp_path / "shop"
    assert stack_names.choose(link, {"blog": str(blog), "old": ""}) == "shop"
    with pytest.raises(FailedPreconditionError, match="staging already runs this project"):
        stack_names.choose(link, {"staging": str(link)})
    assert stack_names.choose(link, {"staging": str(link), "shop": str(link)}) == "shop"


def test_stack_of_a_fixed_link_keeps_the_name_of_its_target(tmp_path):
    (target,) = make(tmp_path, "disk/webshop", "shop disk/webshop")
    for recorded in (target, tmp_path / "shop"):
        assert stack_names.choose(tmp_path / "shop", {"webshop": str(recorded)}) == "webshop"
