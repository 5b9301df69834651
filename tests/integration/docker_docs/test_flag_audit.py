"""Each swarmctl flag takes effect, or the user gets a warning or an error."""

import json
import shlex
from pathlib import Path

import click
import pytest

from swarmd.ctl.commands.cluster import parse_external_ca
from swarmd.ctl.commands.service import change
from swarmd.rules.settings.options import OPTIONS
from tests.integration.docker_docs.conftest import Swarm

CONTAINER = "Spec.TaskTemplate.ContainerSpec"
SAMPLES = {
    "7s": "stop_grace_period restart_delay restart_window update_delay update_monitor"
    " rollback_delay rollback_monitor health_interval health_timeout health_start_period"
    " health_start_interval",
    "7": "oom_score_adj replicas replicas_max_per_node max_concurrent restart_max_attempts"
    " update_parallelism rollback_parallelism cpu_limit cpu_reservation pids_limit"
    " memory_swappiness health_retries publish stop_signal",
    "0.5": "update_max_failure_ratio rollback_max_failure_ratio",
    "64m": "memory_limit memory_reservation memory_swap",
    "x": "image hostname command entrypoint args user health_cmd log_driver dns_option dns_search"
    " group secret config network",
    "x=1": "label env log_opt container_label sysctl generic_resource generic_resources ulimit",
    "/x": "dir volume tmpfs",
    "/x:/y": "bind npipe",
    "CHOWN": "cap cap_drop add_capability rm_capability",
    "file://x": "credential_spec",
    "no-new-privileges": "security_opt",
    "node.role==worker": "constraint",
    "spread=node.labels.x": "placement_pref",
    "x:80": "ports",
    "10.0.0.1": "dns",
    "x:10.0.0.1": "host",
    "target=/x": "mount",
    "none": "restart_condition",
}
VALUES = {name: value for value, names in SAMPLES.items() for name in names.split()}
REMOVAL_KEYS = {"x=1": "x", "target=/x": "/x"}
# These control the command itself, or have tests of their own.
NOT_SAMPLED = {
    *OPTIONS,
    "positional",
    "service_name",
    "name",
    "detach",
    "quiet",
    "timeout_seconds",
    "rollback",
    "canary",
    "env_file",
    "with_registry_auth",
    "no_resolve_image",
}


def sample(param: click.Option) -> str:
    flag = param.opts[-1]
    if param.is_flag:
        return flag
    name = param.name.removesuffix("_add").removesuffix("_rm")
    assert name in VALUES or isinstance(param.type, click.Choice), f"add {flag} to SAMPLES"
    value = VALUES.get(name) or param.type.choices[-1]
    return f"{flag} {REMOVAL_KEYS.get(value, value) if param.name.endswith('_rm') else value}"


def stored_spec(swarm: Swarm, name: str = "web") -> dict[str, object]:
    return json.loads(swarm(f"docker service inspect --format proto {name}"))[0]["spec"]


@pytest.mark.parametrize("command", [change.create, change.update], ids=str)
@pytest.mark.timeout(900)
def test_every_service_flag_changes_the_stored_spec(swarm: Swarm, command: click.Command):
    for kind in ("secret", "config", "network"):
        swarm(f"docker {kind} create x", "data")
    params = {param.name: param for param in command.params if param.name not in NOT_SAMPLED}
    for name, param in params.items():
        mode = "--mode replicated-job" if name == "max_concurrent" else ""
        swarm(f"docker service create --name web {mode} nginx")
        if name.endswith("_rm"):
            swarm(f"docker service update {sample(params[name.replace('_rm', '_add')])} web")
        before = stored_spec(swarm)
        if command is change.create:
            swarm("docker service rm web")
            swarm(f"docker service create --name web {mode} {sample(param)} nginx")
        else:
            swarm(f"docker service update {sample(param)} web")
        assert before != stored_spec(swarm), sample(param)
        swarm("docker service rm web")


def test_every_service_option_has_a_flag(swarm: Swarm):
    for name in ("db", "migrate", "web"):
        swarm(f"docker service create --name {name} --schedule @daily host true")
    swarm("docker service create --name plain host true")
    swarm("docker service create --name job --mode replicated-job --detach host true")
    resolved_by_client = ("artifact", "artifact_secret")  # see test_artifacts.py
    resolved_by_client += ("secret_env", "secret_env_file")  # see test_secret_variables.py
    needs_node = ("private_network", "domains", "domain_certificate")  # see tests of networks
    elsewhere = resolved_by_client + needs_node
    stored_as_given = [item for item in OPTIONS.values() if item.name not in elsewhere]
    for option in stored_as_given:
        switch = option.type.switch
        value = option.example == switch[True] if switch else shlex.quote(option.example)
        # These options conflict with a schedule, a node-loss policy or another health check.
        name = "plain" if option.name in ("node_loss_delay", "run_at_boot", "health_tcp") else "web"
        name = "job" if option.name in ("data_from", "skip_on_rollback") else name
        swarm(f"docker service update {option.flag}={value} {name}")
    labels = {**swarm.inspect("web")["Spec.Labels"], **swarm.inspect("plain")["Spec.Labels"]}
    labels |= swarm.inspect("job")["Spec.Labels"]
    marks = {"swarmd.data-directory": "named"}  # which older nodes reject
    assert {option.label: option.example for option in stored_as_given} | marks == labels


LOOPBACK = {"swarmd.listen": "90/tcp=127.0.0.1"}
HOST_PORT = {"Protocol": "tcp", "TargetPort": 90, "PublishedPort": 90, "PublishMode": "host"}


@pytest.mark.parametrize(
    ("create", "update", "path", "expected"),
    [
        (
            "-p 127.0.0.1:90:90 -l old=1",
            "--label team=ops",
            "Spec.Labels",
            {**LOOPBACK, "team": "ops"},
        ),
        ("--schedule @daily", "--label a=b", "Spec.Labels", {"swarmd.cron": "@daily", "a": "b"}),
        (
            "--schedule @daily",
            "--label a=b",
            "UpdateStatus.Message",
            "no run yet: it waits for its schedule",
        ),
        (
            "-l com.docker.stack.namespace=s",
            "-l a=b",
            "Spec.Labels",
            {"com.docker.stack.namespace": "s", "a": "b"},
        ),
        ("--umask 027", "--label swarmd.umask=077", "Spec.Labels", {"swarmd.umask": "077"}),
        ("--umask 027", "--umask '' --nice 0", "Spec.Labels", {"swarmd.nice": "0"}),
        ("--container-label swarmd.umask=027", "--umask 077", f"{CONTAINER}.Labels", {}),
        ("--exit-codes 0 --exit-codes 2", "", "Spec.Labels", {"swarmd.exitcodes": "0,2"}),
        ("-l swarmd.listen=90/tcp=127.0.0.1 -p 90:90", "", "Spec.Labels", LOOPBACK),
        ("--listen 90/tcp=127.0.0.1 -p 90:90", "--publish-add 91:91", "Spec.Labels", LOOPBACK),
        ("-p 90:90", "--publish-add 90:90", "Spec.EndpointSpec.Ports", [HOST_PORT]),
        (
            "-p published=90,target=90,mode=ingress",
            "",
            "Spec.EndpointSpec.Ports",
            [{**HOST_PORT, "PublishMode": "ingress"}],
        ),
        ("--endpoint-mode dnsrr", "--ports a:80", "Spec.EndpointSpec.Mode", "dnsrr"),
        ("--health-cmd false", "--health-cmd ''", f"{CONTAINER}.Healthcheck.Test", []),
        ("--cap-add NET_ADMIN", "--rm-capability net_admin", f"{CONTAINER}.CapabilityAdd", []),
        ("--network net", "--network ''", "Spec.TaskTemplate.Networks", []),
        ("", "--args --quiet=false", f"{CONTAINER}.Args", ["--quiet=false"]),
        (
            "--bind /a:/b:ro",
            "",
            f"{CONTAINER}.Mounts",
            [{"Type": "bind", "Source": "/a", "Target": "/b", "ReadOnly": True}],
        ),
    ],
)
def test_flag_combinations(swarm: Swarm, create: str, update: str, path: str, expected: object):
    swarm("docker network create net")
    swarm(f"docker service create --name web {create} nginx")
    swarm(f"docker service update {update} web")
    assert expected == swarm.inspect("web")[path]


@pytest.mark.parametrize(
    ("flag", "path", "expected"),
    [
        ("--replicas 0", "Spec.Mode.Replicated.Replicas", 0),
        ("--no-tty", f"{CONTAINER}.TTY", False),
        ("--user ''", f"{CONTAINER}.User", ""),
    ],
)
def test_rollback_applies_zero_values(swarm: Swarm, flag: str, path: str, expected: object):
    swarm("docker service create --name web --tty --user app nginx:1")
    swarm("docker service update --image nginx:2 web")
    swarm(f"docker service update --rollback {flag} web")
    service = swarm.inspect("web")
    assert ("nginx:1", expected) == (service[f"{CONTAINER}.Image"], service[path])


def test_task_arguments_are_not_parsed_as_flags(swarm: Swarm):
    args = ["app", "--quiet=false", "--notify=me", "--init=true", "-d=/srv"]
    swarm(f"docker service create --name web -qe A=1 --tty=false host {shlex.join(args)}")
    assert args == swarm.inspect("web")[f"{CONTAINER}.Args"]


def test_env_overrides_env_file(swarm: Swarm, tmp_path: Path):
    (tmp_path / "env").write_text("A=file\nB=file\n")
    swarm(f"docker service create --name web -e A=flag --env-file {tmp_path}/env nginx")
    assert ["A=flag", "B=file"] == swarm.inspect("web")[f"{CONTAINER}.Env"]


def test_external_ca_certificate_is_read(tmp_path: Path):
    (tmp_path / "ca.pem").write_bytes(b"certificate")
    authority = parse_external_ca(f"protocol=cfssl,url=https://127.0.0.1,cacert={tmp_path}/ca.pem")
    assert (b"certificate", {}) == (authority.ca_cert, authority.options)


def test_empty_format_is_the_default_format(swarm: Swarm):
    assert swarm("docker node ls") == swarm("docker node ls --format ''")


def test_changed_stack_network_is_reported(swarm: Swarm):
    text = "services: {web: {image: nginx, networks: [back]}}\nnetworks: {back: {internal: false}}"
    assert "changes to" not in swarm.run("docker stack deploy -c - s", text).stderr
    swarm("docker deployment cancel s")  # No task runs, so it would never end.
    result = swarm.run("docker stack deploy -c - s", text.replace("false", "true"))
    assert "network s_back: changes to internal are ignored" in result.stderr


@pytest.mark.parametrize("flag", ["--label a=b", "--replicas 2", "--pin", "--update-delay 1s"])
def test_updating_a_stack_service_keeps_its_task_spec(swarm: Swarm, flag: str):
    swarm("docker stack deploy -c - s", "services: {web: {image: nginx}}")
    before = stored_spec(swarm, "s_web")["task"]
    swarm(f"docker service update {flag} s_web")
    assert before == stored_spec(swarm, "s_web")["task"]
    swarm("docker service update --restart-delay 1s s_web")
    assert "any" == swarm.inspect("s_web")["Spec.TaskTemplate.RestartPolicy.Condition"]


WARNINGS = {
    "service create --umask 077 nginx": "only applies to host processes",
    "service create -l swarmd.depends_on=db nginx": "did you mean swarmd.depends-on?",
    "service create -l swarmd.pin host true": "its value is empty",
    "service create --notify-timeout 5s host true": "ignored without swarmd.notify",
    "service create --listen 90/tcp=lo nginx": "does not publish",
    "service create --sandbox host true": "runs as root",
    "service create --sandbox --data-directory --update-order start-first host true": "same data",
    "service create --sandbox --state-directory a --rollback-order start-first host true": "locks",
    "service create --init host true": "init is ignored",
    "service create --with-registry-auth host true": "has no image",
    "service create --log-opt tag=x host true": "log option tag is ignored",
    "service create --log-driver none --log-opt max-file=2 host true": "the log driver is none",
    "service create --health-retries 2 host true": "without a health check command",
    "service create -p 80:80 host true": "there is no routing mesh",
    "service create -p 8080:80 host true": "8080 is not forwarded to 80",
    "service create -p 127.0.0.1:80:80 host true": "is not restricted to 127.0.0.1",
    "service create --mode global --placement-pref spread=node.labels.a nginx": "are ignored",
    "service create --restart-condition none --restart-delay 1s nginx": "the condition is none",
    "service create --restart-window 1m nginx": "the restart window is ignored",
    "service create --rollback-delay -1s nginx": "negative rollback delay",
    "service create --stop-grace-period -1s nginx": "negative stop grace period",
    "service create --detach --timeout 5 nginx": "--timeout has no effect with --detach",
    "service ls -q --format json": "--quiet has no effect with --format",
    "network inspect --pretty --format json ingress": "--format has no effect with --pretty",
    "node inspect --all --format json worker1": "--all has no effect with --format",
}
ERRORS = {
    "service create --umask 999 host true": "--umask: '999': must be an octal number",
    "service create --umask 077 -l swarmd.umask=027 host true": "conflicts with the label",
    "service create --schedule '' --mode replicated-job host true": "five or six fields",
    "service create --schedule @daily --mode global host true": "only jobs can have a schedule",
    "service create --schedule-keep 0 host true": "requires swarmd.cron",
    "service create -l swarmd.listen=90/tcp=127.0.0.l -p 90:90 nginx": "invalid swarmd.listen",
    "service create -p 127.0.0.1:90:90 -p 10.0.0.1:90:90 nginx": "one address",
    "service create --command a --entrypoint b nginx": "--command conflicts with --entrypoint",
    "service create --bind /a:/b:z nginx": "source:target[:ro]",
    "service create --security-opt seccomp=x nginx": "only no-new-privileges",
    "service create --cap-drop NET_BIND host true": "unknown capability",
    "network create --name a b": "conflicts with the argument",
    "network create --gateway 10.1.0.1 a": "requires its own --subnet",
    "secret create --file - a -": "conflicts with the FILE argument",
    "secret create --driver vault a -": "the driver supplies the data",
    "stack ls --format proto": "use json",
    "stack config -c ''": "the file name is empty",
    **{
        f"service create {flag} host true": "host process"
        for flag in (
            "--hostname x",
            "--tty",
            "--dns 10.0.0.1",
            "--host x:10.0.0.1",
            "--sysctl x=1",
            "--volume /x",
            "--mount type=cluster,src=v,dst=/x,volume-subpath=a",
            "--isolation process",
            "--credential-spec file://x",
        )
    },
    **{
        f"service create {flag} host true": "for host processes"
        for flag in ("--memory-swap 0", "--memory-swappiness 0", "--log-driver gelf")
    },
}


@pytest.mark.parametrize(("command", "message"), (WARNINGS | ERRORS).items())
def test_ineffective_flag_is_reported(swarm: Swarm, command: str, message: str):
    result = swarm.run(f"docker {command}")
    assert message in result.stderr
    assert (command in ERRORS) == bool(result.exit_code)


def test_effective_flags_produce_no_warning(swarm: Swarm):
    flags = "--pin --umask 077 --log-opt max-size=1m --health-cmd true --health-retries 2"
    result = swarm.run(f"docker service create {flags} host true")
    assert (0, "") == (result.exit_code, result.stderr)
