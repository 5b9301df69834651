"""Flags into a spec: what is named changes, and nothing else."""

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
made: list[api.ServiceSpec] = []


@click.command(context_settings={"allow_interspersed_args": False})
@click.argument("words", nargs=-1, type=click.UNPROCESSED)
@create_options
def create(**flags: Any) -> None:
    made.append(new_spec(flags))


def created(*arguments: str) -> api.ServiceSpec:
    return created_of("--image", "host", *arguments)


def created_of(*arguments: str) -> api.ServiceSpec:
    result = CliRunner().invoke(create, ["--name", "web", *arguments])
    assert 0 == result.exit_code, result.output
    return made.pop()


def updated(spec: api.ServiceSpec, *arguments: str) -> api.ServiceSpec:
    @click.command()
    @update_options
    def update(**flags: Any) -> None:
        merge(spec, flags)

    result = CliRunner().invoke(update, list(arguments))
    assert 0 == result.exit_code, result.output
    return spec


def refused(*arguments: str) -> str:
    result = CliRunner().invoke(create, list(arguments))
    assert 2 == result.exit_code
    return result.output


def test_a_new_service_has_one_replica_and_restarts_always():
    spec = created()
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
    ("words", "image", "args"),
    [
        (("--image", "host", "sh", "-c", "true"), "host", ["sh", "-c", "true"]),
        (("host", "sh"), "host", ["sh"]),
        (("--image", "redis", "redis", "--port", "1"), "redis", ["--port", "1"]),
        (("--image", "nginx:1", "nginx", "-t"), "nginx:1", ["nginx", "-t"]),
    ],
)
def test_words_after_an_image_are_its_command(words: tuple[str, ...], image: str, args: list[str]):
    container = created_of(*words).task.container
    assert (image, args) == (container.image, list(container.args))


def test_two_lists_of_arguments_are_refused():
    words = ("--name", "web", "--args", "1", "host", "sleep")
    assert "two lists of arguments: --args 1, and 'sleep'" in refused(*words)


def test_a_host_process_without_a_command_is_refused_before_it_is_made():
    with pytest.raises(click.UsageError, match="service create --name web host COMMAND"):
        check_command(created())
    check_command(created("--command", "true"))


def test_a_global_service_has_no_replicas():
    assert "global" == created("--mode", "global").WhichOneof("mode")
    named = ("--name", "web", "--image", "host", "--mode", "global")
    assert "--replicas can only be given for a replicated" in refused(*named, "--replicas", "2")


def test_a_name_and_an_image_are_mandatory():
    assert "--name and --image are mandatory" in refused("--name", "web")


def test_the_process_is_as_told():
    container = created(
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
    resources = created(
        *("--memory-reservation", "64m", "--memory-limit", "128m"),
        *("--cpu-reservation", "0.25", "--cpu-limit", "1", "--generic-resources", "gpu=2"),
    ).task.resources
    assert (64 << 20, 250_000_000) == (
        resources.reservations.memory_bytes,
        resources.reservations.nano_cpus,
    )
    assert (128 << 20, 10**9) == (resources.limits.memory_bytes, resources.limits.nano_cpus)
    assert 2 == resources.reservations.generic[0].discrete_resource_spec.value


def test_ports_are_published_on_the_node():
    port = created("--ports", "web:80/udp:8080/udp").endpoint.ports[0]
    expected = api.PortConfig(
        name="web",
        protocol=api.PortConfig.Protocol.UDP,
        target_port=80,
        published_port=8080,
        publish_mode=api.PortConfig.PublishMode.HOST,
    )
    assert expected == port


@pytest.mark.parametrize(
    ("flags", "words"),
    [
        (("--ports", "80"), "is not name:port"),
        (("--ports", "a:80/tcp:80/udp"), "names two protocols"),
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
def test_a_flag_that_means_nothing_is_refused_with_a_sentence(flags: tuple[str, ...], words: str):
    assert words in refused("--name", "web", "--image", "host", *flags)


def test_an_update_changes_only_what_is_named():
    spec = created("--env", "A=1", "--replicas", "3", "--constraint", "node.role==worker")
    before = api.ServiceSpec()
    before.CopyFrom(spec)
    after = updated(spec, "--image", "host:2")
    before.task.container.image = "host:2"
    assert before == after


def test_force_counts_up():
    assert 1 == updated(created(), "--force").task.force_update


def test_update_settings_appear_only_when_named():
    update = created("--update-parallelism", "0", "--update-on-failure", "rollback").update
    assert (0, api.UpdateConfig.FailureAction.ROLLBACK) == (
        update.parallelism,
        update.failure_action,
    )
    order = created("--rollback-order", "start-first").rollback.order
    assert api.UpdateConfig.UpdateOrder.START_FIRST == order


def test_one_task_after_another_is_changed_unless_more_are_asked_for():
    spec = created("--update-delay", "10s", "--rollback-order", "start-first")
    assert (1, 1) == (spec.update.parallelism, spec.rollback.parallelism)
    all_at_once = updated(spec, "--update-parallelism", "0")
    assert 0 == updated(all_at_once, "--update-delay", "1s").update.parallelism


def test_a_capability_is_either_added_or_dropped():
    spec = updated(created(), "--add-capability", "NET_ADMIN")
    container = updated(spec, "--rm-capability", "NET_ADMIN").task.container
    assert ([], ["NET_ADMIN"]) == (list(container.capability_add), list(container.capability_drop))


def test_an_updates_log_driver_stays_when_it_is_not_named():
    spec = created("--log-driver", "journald", "--log-opt", "tag=x")
    after = updated(spec, "--replicas", "2")
    assert ("journald", {"tag": "x"}) == (
        after.task.log_driver.name,
        dict(after.task.log_driver.options),
    )


def test_a_health_check_is_a_shells():
    check = created("--health-cmd", "true", "--health-interval", "1s", "--health-retries", "2")
    healthcheck = check.task.container.healthcheck
    assert ["CMD-SHELL", "true"] == list(healthcheck.test)
    assert (1, 2) == (healthcheck.interval.seconds, healthcheck.retries)
    assert ["NONE"] == list(created("--no-healthcheck").task.container.healthcheck.test)


def test_tmpfs_options_are_kept_together():
    mount = created("--tmpfs", "/tmp:size=64m,mode=1777,ro").task.container.mounts[0]
    assert (64 << 20, 0o1777, True) == (
        mount.tmpfs_options.size_bytes,
        mount.tmpfs_options.mode,
        mount.readonly,
    )


def test_a_published_port_is_taken_out_in_any_mode_unless_one_is_named():
    publish = ("--publish", "published=8080,target=80,mode=host", "--publish", "81:81")
    for text in ("80", "8080:80", "80/tcp", "target=80", "target=80,mode=host"):
        spec = updated(created(*publish), "--publish-rm", text)
        assert [81] == [port.target_port for port in spec.endpoint.ports], text
    assert 2 == len(updated(created(*publish), "--publish-rm", "80/udp").endpoint.ports)
    other = updated(created(*publish), "--publish-rm", "target=80,mode=ingress")
    assert 2 == len(other.endpoint.ports)


def test_a_range_of_ports_is_taken_out_whole():
    spec = created("--publish", "8080-8082:80-82")
    assert [82] == [p.target_port for p in updated(spec, "--publish-rm", "80-81").endpoint.ports]


@pytest.mark.parametrize(
    "flag",
    [
        *("dns", "dns-search", "dns-option", "constraint", "placement-pref", "publish", "host"),
        *("group", "env", "label", "container-label", "sysctl", "mount", "ulimit"),
    ],
)
def test_what_is_not_there_is_taken_out_without_a_change(flag: str):
    before = created()
    text = {"placement-pref": "spread=node.id", "publish": "80"}.get(flag, "1.1.1.1")
    after = api.ServiceSpec()
    after.CopyFrom(before)
    assert before == updated(after, f"--{flag}-rm", text)


def test_flags_that_add_never_split():
    container = updated(created(), "--env-add", "A=1,B=2", "--container-label-add", "a=1,b=2")
    assert ["A=1,B=2"] == list(container.task.container.env)
    assert {"a": "1,b=2"} == dict(container.task.container.labels)
    assert {"a": "1,b=2"} == dict(updated(created(), "--label-add", "a=1,b=2").annotations.labels)


def test_log_options_alone_are_for_the_log_that_there_is():
    driver = created("--log-opt", "max-size=10k").task.log_driver
    assert ("", {"max-size": "10k"}) == (driver.name, dict(driver.options))
    spec = created("--log-driver", "json-file", "--log-opt", "max-size=1k")
    driver = updated(spec, "--log-opt", "max-file=2").task.log_driver
    assert ("json-file", {"max-file": "2"}) == (driver.name, dict(driver.options))


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
@pytest.mark.parametrize("end", ["\n", "\r\n", "\r"])
def test_an_env_file_is_read_however_it_was_saved(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, encoding: str, end: str
):
    monkeypatch.setenv("FROM_HERE", "x")
    lines = ["PORT=8080", "", "  # a remark", "TEXT=ö\u2028\x85\x0c", "UNSET_HERE", "FROM_HERE", ""]
    (tmp_path / "e").write_bytes(end.join(lines).encode(encoding))
    env = created("--env-file", str(tmp_path / "e")).task.container.env
    assert ["PORT=8080", "TEXT=ö\u2028\x85\x0c", "FROM_HERE=x"] == list(env)


@pytest.mark.parametrize("line", ["export A=hush", "=hush", "a\tb=hush"])
def test_a_line_without_a_name_is_refused_and_its_value_not_told(tmp_path: Path, line: str):
    (tmp_path / "e").write_text(f"B=1\n{line}\n")
    said = refused("--name", "web", "--image", "host", "--env-file", str(tmp_path / "e"))
    assert "e:2: " in said.replace("\n", "")
    assert "hush" not in said


@pytest.mark.parametrize("wanted", ["old", "OLD", "idofold", "idofo"])
def test_a_secret_is_taken_out_by_name_id_or_prefix(wanted: str):
    spec = created()
    for name in ("old", "new"):
        spec.task.container.secrets.add(secret_id=f"idof{name}", secret_name=name)
    remove_references(spec, "secret", [(wanted,)])
    assert ["new"] == [one.secret_name for one in spec.task.container.secrets]


def test_a_prefix_of_two_secrets_is_ambiguous():
    spec = created()
    for name in ("old", "new"):
        spec.task.container.secrets.add(secret_id=f"idof{name}", secret_name=name)
    with pytest.raises(click.BadParameter, match="idof is ambiguous: new"):
        remove_references(spec, "secret", [("idof",)])


def test_a_host_process_has_its_directory_from_here(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
):
    monkeypatch.chdir(tmp_path)
    assert str(tmp_path / "a") == created("--dir", "b/../a").task.container.dir
    for text in ("/srv", "{{.Service.Name}}"):
        assert text == created("--dir", text).task.container.dir
    assert "app" == created("--image", "nginx", "--dir", "app").task.container.dir
