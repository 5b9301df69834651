"""`swarmctl role` and `swarmctl whoami`."""

import json

import pytest


def output(node, *args):
    result = node.ctl(*args)
    assert 0 == result.returncode, result.stderr
    return result.stdout.splitlines()


def test_grant_list_and_revoke(node, users):
    flags = ("--stack=shop", "--stack=blog", "--run-as=nobody", "--port=8080", "--port=9000-9009")
    granted = output(node, "role", "grant", "deployer", "--user=games", *flags)
    assert "Granted deployer of stack shop to user games" in granted
    output(node, "role", "grant", "viewer", "--group=mail")
    assert [
        ["USER", "GROUP", "ROLE", "STACK", "RUN", "AS", "PORTS", "LIMITS"],
        ["games", "deployer", "blog", "nobody", "8080,9000-9009", "--private-network"],
        ["games", "deployer", "shop", "nobody", "8080,9000-9009", "--private-network"],
        ["mail", "viewer", "*"],
    ] == [line.split() for line in output(node, "role", "ls")]
    assert 3 == len(set(output(node, "role", "ls", "-q")))

    revoked = output(node, "role", "revoke", "--user=games", "--stack=blog")
    assert ["Revoked deployer of stack blog from user games"] == revoked
    output(node, "role", "revoke", "--group=mail")
    assert ["games shop"] == output(node, "role", "ls", "--format={{.User}} {{.Stack}}")


def test_whoami_shows_the_roles_of_the_user_and_its_groups(node, users):
    output(node, "role", "grant", "viewer", "--group=games")
    user = users[0].grant("operator", "--stack=shop")
    text = user.output("whoami")
    assert "operator of stack shop" in text
    assert "viewer of the cluster (group games)" in text
    identity = json.loads(user.output("whoami", "--format=json"))
    assert "games" == identity["User"]
    assert {"operator", "viewer"} == {role["Role"] for role in identity["Roles"]}
    (admin,) = map(json.loads, output(node, "whoami", "--format=json"))
    assert ("root", "admin") == (admin["User"], admin["Roles"][0]["Role"])


@pytest.mark.parametrize(
    ("command", "message"),
    [
        ("grant viewer", "specify either --user or --group"),
        ("revoke --user=games --group=games", "specify either --user or --group"),
        ("grant viewer --user=games --stack=", "the name is empty"),
        ("grant deployer --user=games --port=90-80", "'90-80' is not a port"),
        ("grant deployer --user=games --port=65536", "'65536' is not a port"),
        ("revoke --user=games", "user games has no role"),
    ],
)
def test_invalid_input_changes_nothing(node, command, message):
    result = node.ctl("role", *command.split())
    assert result.returncode
    assert message in result.stderr
    assert [] == output(node, "role", "ls", "-q")
