"""The order and precedence of path rules."""

from hypothesis import given
from hypothesis import strategies as st

from swarmd.system.sandbox import path_rules
from swarmd.system.sandbox.mount_plan import MountError, PathRule, RuleKind, host_path, plan

# "a-" and "ab" sort on either side of "a/".
PATHS = st.lists(st.sampled_from(["/a", "/a-", "/ab"]), min_size=1, max_size=3).map("".join)


def exists(path):
    return path, True


def covering(rules, path):
    return [rule for rule in rules if f"{path}/".startswith(f"{rule.target}/")]


@given(st.lists(st.tuples(st.sampled_from([RuleKind.HOST, RuleKind.HIDDEN]), PATHS)), PATHS)
def test_deepest_and_then_latest_rule_is_mounted_last(entries, path):
    rules = [PathRule(kind, target, target) for kind, target in entries]
    expected = sorted(covering(rules, path), key=lambda rule: rule.target.count("/"))
    assert expected[-1:] == covering(plan(rules, exists), path)[-1:]


@given(private=PATHS, source=PATHS | st.just("/"))
def test_bind_mount_never_shows_a_private_directory(private, source):
    rules = [PathRule(RuleKind.PRIVATE, private), PathRule(RuleKind.BIND, "/mnt", source)]
    try:
        mounts = plan(rules, exists)
    except MountError:
        assert private == source
        return
    alias = "/mnt" + private.removeprefix(source.rstrip("/"))
    if host_path(rules, alias) == private:
        assert RuleKind.PRIVATE == covering(mounts, alias)[-1].kind


def test_host_path_uses_the_deepest_bind_mount():
    rules = [PathRule(RuleKind.BIND, "/app/lib", "/opt"), PathRule(RuleKind.BIND, "/app", "/")]
    expected = {"/app": "/", "/app/x": "/x", "/app/lib/x": "/opt/x", "/apple": "/apple"}
    assert expected == {path: host_path(rules, path) for path in expected}


def test_strictest_option_applies_to_a_path_that_several_name():
    rules = path_rules.listed(writable=["/a", "/b"], read_only=["/a", "/b"], hidden=["/a"])
    last = {rule.target: (rule.kind, rule.read_only) for rule in plan(list(rules), exists)}
    assert last == {"/a": (RuleKind.HIDDEN, True), "/b": (RuleKind.HOST, True)}
