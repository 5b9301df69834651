"""Tests that settings the engine does not support are rejected instead of ignored."""

from typing import Any

import pytest

from swarmd import api
from tests.support.objects import builders
from workers.agent.executors.docker import requirements
from workers.agent.executors.docker.requirements import EngineFeatures
from workers.agent.executors.errors import RejectedError

INFO = {
    "MemoryLimit": True,
    "SwapLimit": True,
    "CpuCfsQuota": True,
    "PidsLimit": True,
    "CgroupVersion": "1",
    "OSType": "linux",
    "SecurityOptions": ["name=seccomp,profile=default", "name=userns"],
    "DockerRootDir": "/var/lib/docker/100000.100001",
}
OLD = EngineFeatures(api_version=(1, 39))


def check(features: EngineFeatures, spec: Any = None, **fields: Any) -> None:
    container = builders.container(**{"image": "busybox", **fields})
    task = builders.task(spec=api.TaskSpec(container=container, **(spec or {})))
    requirements.check(task, task.spec.container, features)


def parse_features(**changes: Any) -> EngineFeatures:
    return requirements.parse_features(INFO | changes, "1.41", is_local=True)


def test_features_are_parsed_from_info() -> None:
    assert (
        EngineFeatures(
            api_version=(1, 41),
            security=frozenset({"seccomp", "userns"}),
            root=(100000, 100001),
        )
        == parse_features()
    )


@pytest.mark.parametrize(
    ("changes", "missing"),
    [
        ({"MemoryLimit": False}, "memory"),
        ({"SwapLimit": False}, "swap"),
        ({"CpuCfsQuota": False}, "cpu"),
        ({"PidsLimit": False}, "pids"),
        ({"CgroupVersion": "2"}, "swappiness"),
    ],
)
def test_missing_limits_are_detected(changes: dict[str, Any], missing: str) -> None:
    assert {missing} == parse_features(**changes).missing


@pytest.mark.parametrize(
    ("engine", "fields", "field"),
    [
        (EngineFeatures(), {"image": ""}, "image"),
        (EngineFeatures(), {"isolation": 1}, "isolation"),
        (EngineFeatures(), {"oom_score_adj": 1001}, "oom_score_adj"),
        (
            EngineFeatures(),
            {"privileges": {"credential_spec": {"file": "f"}}},
            "privileges.credential_spec",
        ),
        (
            EngineFeatures(security=frozenset()),
            {"privileges": {"selinux_context": {"type": "t"}}},
            "privileges.selinux_context",
        ),
        (
            EngineFeatures(security=frozenset()),
            {"privileges": {"seccomp": {"mode": 2, "profile": b"{}"}}},
            "privileges.seccomp",
        ),
        (EngineFeatures(is_local=False), {"secrets": [{"secret_id": "s"}]}, "secrets"),
        (EngineFeatures(is_local=False), {"configs": [{"config_id": "c"}]}, "configs"),
        (OLD, {"healthcheck": {"start_interval": {"seconds": 1}}}, "healthcheck.start_interval"),
        *(
            (OLD, {"mounts": [{"bind_options": {name: True}}]}, f"mounts.bind_options.{name}")
            for name in (
                "nonrecursive",
                "createmountpoint",
                "readonlynonrecursive",
                "readonlyforcerecursive",
            )
        ),
        (OLD, {"mounts": [{"volume_options": {"subpath": "s"}}]}, "mounts.volume_options.subpath"),
        (OLD, {"mounts": [{"tmpfs_options": {"options": "o"}}]}, "mounts.tmpfs_options.options"),
        *(
            (EngineFeatures(missing=frozenset({limit})), {"spec": {"resources": requested}}, field)
            for limit, requested, field in (
                ("memory", {"limits": {"memory_bytes": 1}}, "resources.limits.memory_bytes"),
                ("cpu", {"limits": {"nano_cpus": 1}}, "resources.limits.nano_cpus"),
                ("swap", {"swap_bytes": {"value": 1}}, "resources.swap_bytes"),
                ("swappiness", {"memory_swappiness": {"value": 1}}, "resources.memory_swappiness"),
            )
        ),
        (EngineFeatures(missing=frozenset({"pids"})), {"pidsLimit": 5}, "pidsLimit"),
    ],
)
def test_unsupported_setting_is_rejected(
    engine: EngineFeatures, fields: dict[str, Any], field: str
) -> None:
    with pytest.raises(RejectedError, match=rf"^{field}: "):
        check(engine, **fields)


def test_fully_featured_engine_accepts_all_settings() -> None:
    check(
        EngineFeatures(),
        healthcheck={"start_interval": {"seconds": 1}},
        mounts=[{"volume_options": {"subpath": "s"}}],
        pidsLimit=5,
        privileges={"selinux_context": {"type": "t"}},
        secrets=[{"secret_id": "s"}],
        spec={"resources": {"limits": {"memory_bytes": 1, "nano_cpus": 1}}},
    )
