"""Naming of secret and config versions, and updating references to them."""

from swarmd import api
from swarmd.rules.releases.payload_versions import (
    base_name,
    next_version,
    update_references,
    version_number,
)


def config(name, version_of="", **labels):
    if version_of:
        labels["swarmd.version-of"] = version_of
    return api.Config(id=name, spec={"annotations": {"name": name, "labels": labels}})


def test_next_version_uses_the_first_free_number():
    first = config("site", team="a")
    second = api.Config(spec=next_version(first.spec, first, ["site"]))
    assert ("site.2", "site", 2) == (
        second.spec.annotations.name,
        base_name(second),
        version_number(second),
    )
    assert "a" == second.spec.annotations.labels["team"]
    third = next_version(first.spec, second, ["site", "site.2", "SITE.3"])
    assert "site.4" == third.annotations.name, "site.3 is already in use"


def test_numeric_suffix_without_label_is_not_a_version():
    assert (1, "site.2") == (version_number(config("site.2")), base_name(config("site.2")))


def test_move_updates_the_reference_and_keeps_the_target():
    spec = api.ServiceSpec()
    file = api.FileTarget(name="/etc/site")
    spec.task.container.configs.add(config_id="site", config_name="site", file=file)
    spec.task.container.configs.add(config_id="other", config_name="other")
    newer = config("site.2", version_of="site")
    assert update_references(spec, "config", ["site", "site.2"], newer)
    assert not update_references(spec, "config", ["site", "site.2"], newer), "already up to date"
    reference, other = spec.task.container.configs
    assert ("site.2", "site.2", "/etc/site") == (
        reference.config_id,
        reference.config_name,
        reference.file.name,
    )
    assert "other" == other.config_id
