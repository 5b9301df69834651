"""Tests for building and updating service specs from flags."""

from pathlib import Path
from typing import Any

import click
import pytest
from click.testing import CliRunner

from swarmd import api
from swarmd.ctl.client.references import remove_references
from swarmd.ctl.commands.service.flags.definitions import create_options, update_options
from swarmd.ctl.commands.service.flags.service_spec import check_command, merge, new_spec

Restart = api.RestartPolicy.RestartCondition
created_specs: list[api.ServiceSpec] = []


@click.command(context_settings={"allow_interspersed_args": False})
@click.argument("positional", nargs=-1, type=click.UNPROCESSED)
@create_options
def create(**flags: Any) -> None:
    created_specs.append(new_spec(flags))


def create_host_spec(*arguments: str) -> api.ServiceSpec:
    return create_spec("--image", "host", *arguments)


def create_spec(*arguments: str) -> api.ServiceSpec:
    result = CliRunner().invoke(create, ["--name", "web", *arguments])
    assert 0 == result.exit_code, result.output
    return created_specs.pop()


def update_spec(spec: api.ServiceSpec, *arguments: str) -> api.ServiceSpec:
    @click.command()
    @update_options
    def update(**flags: Any) -> None:
        merge(spec, flags)

    result = CliRunner().invoke(update, list(arguments))
    assert 0 == result.exit_code, result.output
    return spec


def create_error(*arguments: str) -> str:
    result = CliRunner().invoke(create, list(arguments))
    assert 2 == result.exit_code
    return result.output


def test_defaults_are_one_replica_and_restart_any():
    spec = create_host_spec()
    assert ("web", "host", 1) == (
        spec.annotations.name,
        spec.task.container.image,
        spec.replicated.replicas,
    )
    assert Restart.ANY == spec.task.restart.condition
    assert not spec.HasField("update")
    assert not spec.HasField("endpoint")
    assert not spec.task.HasField("resources")


@pytest.mark.parametrize(
    ("arguments", "image", "args"),
    [
        (("--image", "host", "sh", "-c", "true"), "host", ["sh", "-c", "true"]),
        (("host", "sh"), "host", ["sh"]),
        (("--image", "redis", "redis", "--port", "1"), "redis", ["--port", "1"]),
        (("--image", "nginx:1", "nginx", "-t"), "nginx:1", ["nginx", "-t"]),
    ],
)
def test_arguments_after_image_are_the_command(
    arguments: tuple[str, ...], image: str, args: list[str]
):
    container = create_spec(*arguments).task.container
    assert (image, args) == (container.image, list(container.args))


def test_args_flag_conflicts_with_positional_arguments():
    arguments = ("--name", "web", "--args", "1", "host", "sleep")
    assert "two lists of arguments: --args 1, and 'sleep'" in create_error(*arguments)


def test_host_process_requires_command():
    with pytest.raises(click.UsageError, match="service create --name web host COMMAND"):
        check_command(create_host_spec())
    check_command(create_host_spec("--command", "true"))


def test_global_service_rejects_replicas():
    assert "global" == create_host_spec("--mode", "global").WhichOneof("mode")
    flags = ("--name", "web", "--image", "host", "--mode", "global")
    assert "--replicas can only be used with a replicated" in create_error(
        *flags, "--replicas", "2"
    )


def test_name_and_image_are_required():
    assert "--name and --image are mandatory" in create_error("--name", "web")


def test_process_flags():
    container = create_host_spec(
        *("--command", "/bin/sh", "--args", "-c,echo hi", "--env", "A=1,B=2", "--dir", "/srv"),
        *("--user", "www:www", "--stop-signal", "SIGINT", "--stop-grace-period", "3s"),
        *("--pids-limit", "20", "--ulimit", "nofile=100:200", "--oom-score-adj", "5"),
    ).task.container
    assert (["/bin/sh"], ["-c", "echo hi"]) == (list(container.command), list(container.args))
    assert ["A=1", "B=2"] == list(container.env)
    assert ("/srv", "www:www", "SIGINT") == (container.dir, container.user, container.stop_signal)
    assert (3, 20, 5) == (
        container.stop_grace_period.seconds,
        container.pidsLimit,
        container.oom_score_adj,
    )
    assert api.ContainerSpec.Ulimit(name="nofile", soft=100, hard=200) == container.ulimits[0]


def test_resources_are_reserved_and_limited():
    resources = create_host_spec(
        *("--memory-reservation", "64m", "--memory-limit", "128m"),
        *("--cpu-reservation", "0.25", "--cpu-limit", "1", "--generic-resources", "gpu=2"),
    ).task.resources
    assert (64 << 20, 250_000_000) == (
        resources.reservations.memory_bytes,
        resources.reservations.nano_cpus,
    )
    assert (128 << 20, 10**9) == (resources.limits.memory_bytes, resources.limits.nano_cpus)
    assert 2 == resources.reservations.generic[0].discrete_resource_spec.value


def test_ports_flag_publishes_in_host_mode():
    port = create_host_spec("--ports", "web:80/udp:8080/udp").endpoint.ports[0]
    expected = api.PortConfig(
        name="web",
        protocol=api.PortConfig.Protocol.UDP,
        target_port=80,
        published_port=8080,
        publish_mode=api.PortConfig.PublishMode.HOST,
    )
    assert expected == port


@pytest.mark.parametrize(
    ("flags", "message"),
    [
        (("--ports", "80"), "is not name:port"),
        (("--ports", "a:80/tcp:80/udp"), "specifies two protocols"),
        (("--ports", "a:80/quic"), "'quic' is not tcp"),
        (("--ulimit", "nofile"), "is not name=soft"),
        (("--label", "=a"), "is not KEY or KEY=VALUE"),
        (("--bind", "/a"), "is not source:target"),
        (("--tmpfs", "tmp"), "does not start with an absolute path"),
        (("--tmpfs", "/tmp:colour=red"), "is not a tmpfs option"),
        (("--memory-limit", "lots"), "is not a size"),
        (("--placement-pref", "pack=node.id"), "only spread is"),
        (("--generic-resources", "gpu"), "missing '='"),
        (("--restart-condition", "often"), "'often' is not one of"),
    ],
)
def test_invalid_flag_value_is_rejected(flags: tuple[str, ...], message: str):
    assert message in create_error("--name", "web", "--image", "host", *flags)


def test_update_changes_only_specified_fields():
    spec = create_host_spec("--env", "A=1", "--replicas", "3", "--constraint", "node.role==worker")
    before = api.ServiceSpec()
    before.CopyFrom(spec)
    after = update_spec(spec, "--image", "host:2")
    before.task.container.image = "host:2"
    assert before == after


def test_force_increments_counter():
    assert 1 == update_spec(create_host_spec(), "--force").task.force_update


def test_update_and_rollback_flags():
    update = create_host_spec("--update-parallelism", "0", "--update-on-failure", "rollback").update
    assert (0, api.UpdateConfig.FailureAction.ROLLBACK) == (
        update.parallelism,
        update.failure_action,
    )
    order = create_host_spec("--rollback-order", "start-first").rollback.order
    assert api.UpdateConfig.UpdateOrder.START_FIRST == order


def test_parallelism_defaults_to_one():
    spec = create_host_spec("--update-delay", "10s", "--rollback-order", "start-first")
    assert (1, 1) == (spec.update.parallelism, spec.rollback.parallelism)
    all_at_once = update_spec(spec, "--update-parallelism", "0")
    assert 0 == update_spec(all_at_once, "--update-delay", "1s").update.parallelism


def test_dropping_capability_removes_it_from_added():
    spec = update_spec(create_host_spec(), "--add-capability", "NET_ADMIN")
    container = update_spec(spec, "--rm-capability", "NET_ADMIN").task.container
    assert ([], ["NET_ADMIN"]) == (list(container.capability_add), list(container.capability_drop))


def test_unrelated_update_keeps_log_driver():
    spec = create_host_spec("--log-driver", "journald", "--log-opt", "tag=x")
    after = update_spec(spec, "--replicas", "2")
    assert ("journald", {"tag": "x"}) == (
        after.task.log_driver.name,
        dict(after.task.log_driver.options),
    )


def test_health_command_runs_in_shell():
    check = create_host_spec(
        "--health-cmd", "true", "--health-interval", "1s", "--health-retries", "2"
    )
    healthcheck = check.task.container.healthcheck
    assert ["CMD-SHELL", "true"] == list(healthcheck.test)
    assert (1, 2) == (healthcheck.interval.seconds, healthcheck.retries)
    assert ["NONE"] == list(create_host_spec("--no-healthcheck").task.container.healthcheck.test)


def test_tmpfs_value_is_not_split_on_commas():
    mount = create_host_spec("--tmpfs", "/tmp:size=64m,mode=1777,ro").task.container.mounts[0]
    assert (64 << 20, 0o1777, True) == (
        mount.tmpfs_options.size_bytes,
        mount.tmpfs_options.mode,
        mount.readonly,
    )


def test_publish_rm_matches_any_mode_unless_specified():
    publish = ("--publish", "published=8080,target=80,mode=host", "--publish", "81:81")
    for text in ("80", "8080:80", "80/tcp", "target=80", "target=80,mode=host"):
        spec = update_spec(create_host_spec(*publish), "--publish-rm", text)
        assert [81] == [port.target_port for port in spec.endpoint.ports], text
    assert 2 == len(
        update_spec(create_host_spec(*publish), "--publish-rm", "80/udp").endpoint.ports
    )
    other = update_spec(create_host_spec(*publish), "--publish-rm", "target=80,mode=ingress")
    assert 2 == len(other.endpoint.ports)


def test_publish_rm_accepts_range():
    spec = create_host_spec("--publish", "8080-8082:80-82")
    assert [82] == [
        p.target_port for p in update_spec(spec, "--publish-rm", "80-81").endpoint.ports
    ]


@pytest.mark.parametrize(
    "flag",
    [
        *("dns", "dns-search", "dns-option", "constraint", "placement-pref", "publish", "host"),
        *("group", "env", "label", "container-label", "sysctl", "mount", "ulimit"),
    ],
)
def test_removing_missing_entry_leaves_spec_unchanged(flag: str):
    before = create_host_spec()
    text = {"placement-pref": "spread=node.id", "publish": "80"}.get(flag, "1.1.1.1")
    after = api.ServiceSpec()
    after.CopyFrom(before)
    assert before == update_spec(after, f"--{flag}-rm", text)


def test_add_flags_do_not_split_on_commas():
    container = update_spec(
        create_host_spec(), "--env-add", "A=1,B=2", "--container-label-add", "a=1,b=2"
    )
    assert ["A=1,B=2"] == list(container.task.container.env)
    assert {"a": "1,b=2"} == dict(container.task.container.labels)
    assert {"a": "1,b=2"} == dict(
        update_spec(create_host_spec(), "--label-add", "a=1,b=2").annotations.labels
    )


def test_log_options_apply_to_current_driver():
    driver = create_host_spec("--log-opt", "max-size=10k").task.log_driver
    assert ("", {"max-size": "10k"}) == (driver.name, dict(driver.options))
    spec = create_host_spec("--log-driver", "json-file", "--log-opt", "max-size=1k")
    driver = update_spec(spec, "--log-opt", "max-file=2").task.log_driver
    assert ("json-file", {"max-file": "2"}) == (driver.name, dict(driver.options))


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
@pytest.mark.parametrize("newline", ["\n", "\r\n", "\r"])
def test_env_file_encodings_and_line_endings(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, encoding: str, newline: str
):
    monkeypatch.setenv("FROM_HERE", "x")
    lines = ["PORT=8080", "", "  # a remark", "TEXT=ö\u2028\x85\x0c", "UNSET_HERE", "FROM_HERE", ""]
    (tmp_path / "e").write_bytes(newline.join(lines).encode(encoding))
    env = create_host_spec("--env-file", str(tmp_path / "e")).task.container.env
    assert ["PORT=8080", "TEXT=ö\u2028\x85\x0c", "FROM_HERE=x"] == list(env)


@pytest.mark.parametrize("line", ["export A=hush", "=hush", "a\tb=hush"])
def test_env_file_error_does_not_reveal_value(tmp_path: Path, line: str):
    (tmp_path / "e").write_text(f"B=1\n{line}\n")
    error = create_error("--name", "web", "--image", "host", "--env-file", str(tmp_path / "e"))
    assert "e:2: " in error.replace("\n", "")
    assert "hush" not in error


@pytest.mark.parametrize("reference", ["old", "OLD", "idofold", "idofo"])
def test_secret_is_removed_by_name_id_or_prefix(reference: str):
    spec = create_host_spec()
    for name in ("old", "new"):
        spec.task.container.secrets.add(secret_id=f"idof{name}", secret_name=name)
    remove_references(spec, "secret", [(reference,)])
    assert ["new"] == [secret.secret_name for secret in spec.task.container.secrets]


def test_later_version_is_removed_by_its_base_name():
    spec = create_host_spec()
    for name in ("site.2", "site.conf"):
        spec.task.container.configs.add(config_id=f"idof{name}", config_name=name)
    remove_references(spec, "config", [("site",)])
    assert ["site.conf"] == [config.config_name for config in spec.task.container.configs]


def test_ambiguous_secret_prefix_is_rejected():
    spec = create_host_spec()
    for name in ("old", "new"):
        spec.task.container.secrets.add(secret_id=f"idof{name}", secret_name=name)
    with pytest.raises(click.BadParameter, match="idof is ambiguous: new"):
        remove_references(spec, "secret", [("idof",)])


def test_relative_workdir_is_resolved_only_for_host_processes(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
):
    monkeypatch.chdir(tmp_path)
    assert str(tmp_path / "a") == create_host_spec("--dir", "b/../a").task.container.dir
    for text in ("/srv", "{{.Service.Name}}"):
        assert text == create_host_spec("--dir", text).task.container.dir
    assert "app" == create_host_spec("--image", "nginx", "--dir", "app").task.container.dir


@pytest.mark.parametrize("entry", ["net.a", "net.a=1", "net.a=2"])
def test_sysctl_is_removed_by_key_with_or_without_a_value(entry: str):
    spec = create_spec("--sysctl", "net.a=1", "--sysctl", "net.b=1", "nginx")
    assert {"net.b": "1"} == dict(update_spec(spec, "--sysctl-rm", entry).task.container.sysctls)


def test_tmpfs_accepts_the_options_that_always_apply():
    (mount,) = create_host_spec("--tmpfs", "/a:rw,noexec,nosuid,nodev").task.container.mounts
    assert mount.tmpfs_options.options == "noexec"


def test_relative_bind_source_starts_at_the_current_directory(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    (mount,) = create_host_spec("--bind", "./a:/b").task.container.mounts
    assert mount.source == str(tmp_path / "a")


def test_new_health_check_replaces_one_of_another_kind() -> None:
    spec = update_spec(create_host_spec("--health-cmd", "true"), "--health-http", "80/up")
    assert not spec.task.container.healthcheck.test
    assert {"swarmd.health-tcp": "80"} == update_spec(spec, "--health-tcp", "80").annotations.labels
    assert not update_spec(spec, "--no-healthcheck").annotations.labels
