"""Tests for converting Compose service keys to spec fields."""

from typing import Any

import pytest
from google.protobuf.json_format import MessageToDict

from swarmd import api
from tests.support.objects.compose import service, stack, stack_error

HOST = api.PortConfig.PublishMode.HOST


def to_dict(spec: Any) -> dict[str, Any]:
    return MessageToDict(spec, preserving_proto_field_name=True)


def container(text: str, top_level: str = "", **options: Any) -> dict[str, Any]:
    """Return the container fields that the YAML fragment sets."""
    fields = to_dict(service(text, top_level, **options).task.container)
    assert "host" == fields.pop("image")
    assert {"com.docker.stack.namespace": "st"} == fields.pop("labels")
    return fields


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("command: echo 'a b' c\\ d \"e\\$$f\"", {"args": ["echo", "a b", "c d", "e$f"]}),
        ("command: [echo, 'a b']", {"args": ["echo", "a b"]}),
        ("command: |\n  a # comment\n  b#c\n", {"args": ["a", "b#c"]}),
        ("command: \"''\"", {"args": [""]}),
        ("entrypoint: /bin/sh -c", {"command": ["/bin/sh", "-c"]}),
        ("environment: {B: 1, A: 1.50, C: x=y, D: }", {"env": ["A=1.5", "B=1", "C=x=y", "D"]}),
        ("environment: [B=1, A=, X]", {"env": ["A=", "B=1", "X"]}),
        ("working_dir: /srv", {"dir": "/srv"}),
        ("user: www:www", {"user": "www:www"}),
        ("hostname: h", {"hostname": "h"}),
        ("tty: true", {"tty": True}),
        ("stdin_open: true", {"open_stdin": True}),
        ("read_only: true", {"read_only": True}),
        ("init: false", {"init": False}),
        ("stop_signal: SIGINT", {"stop_signal": "SIGINT"}),
        ("stop_grace_period: 1m30s", {"stop_grace_period": "90s"}),
        ("oom_score_adj: -500", {"oom_score_adj": "-500"}),
        ("isolation: HyperV", {"isolation": "ISOLATION_HYPERV"}),
        ("sysctls: [net.core.somaxconn=1024]", {"sysctls": {"net.core.somaxconn": "1024"}}),
        ("dns: 8.8.8.8", {"dns_config": {"nameservers": ["8.8.8.8"]}}),
        ("dns_search: [a.b, c.d]", {"dns_config": {"search": ["a.b", "c.d"]}}),
        ("extra_hosts: ['a:1.2.3.4', 'b=[::1]']", {"hosts": ["1.2.3.4 a", "::1 b"]}),
        ("extra_hosts: {a: 1.2.3.4}", {"hosts": ["1.2.3.4 a"]}),
        (
            "cap_add: [net_admin]\ncap_drop: [CAP_NET_ADMIN, chown]",
            {"capability_add": ["CAP_NET_ADMIN"], "capability_drop": ["CAP_CHOWN"]},
        ),
        ("cap_drop: [ALL, chown]", {"capability_drop": ["ALL"]}),
        (
            "ulimits: {nproc: 65535, core: {soft: 1, hard: -1}}",
            {
                "ulimits": [
                    {"name": "core", "soft": "1", "hard": "-1"},
                    {"name": "nproc", "soft": "65535", "hard": "65535"},
                ]
            },
        ),
        (
            (
                "healthcheck: {test: curl x, interval: 90s, timeout: 10s, retries: 3, "
                "start_period: 4s, start_interval: 5s}"
            ),
            {
                "healthcheck": {
                    "test": ["CMD-SHELL", "curl x"],
                    "interval": "90s",
                    "timeout": "10s",
                    "retries": 3,
                    "start_period": "4s",
                    "start_interval": "5s",
                }
            },
        ),
        ("healthcheck: {test: [CMD, a]}", {"healthcheck": {"test": ["CMD", "a"]}}),
        ("healthcheck: {disable: true}", {"healthcheck": {"test": ["NONE"]}}),
        (
            "credential_spec: {file: a.json}",
            {"privileges": {"credential_spec": {"file": "a.json"}}},
        ),
        ("deploy:\n  resources: {limits: {pids: 7}}", {"pidsLimit": "7"}),
    ],
)
def test_key_sets_container_field(text: str, expected: dict[str, Any]):
    assert expected == container(text)


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("mode: global", {"global": {}}),
        ("mode: replicated", {"replicated": {"replicas": "1"}}),
        ("replicas: 0", {"replicated": {}}),
        ("replicas: 6", {"replicated": {"replicas": "6"}}),
        (
            "mode: replicated-job\n  replicas: 3",
            {"replicated_job": {"max_concurrent": "3", "total_completions": "3"}},
        ),
        ("mode: global-job", {"global_job": {}}),
        (
            (
                "update_config: {delay: 10s, failure_action: rollback, monitor: 1m, "
                "order: start-first, max_failure_ratio: 0.25}"
            ),
            {
                "update": {
                    "parallelism": "1",
                    "delay": "10s",
                    "failure_action": "ROLLBACK",
                    "monitor": "60s",
                    "max_failure_ratio": 0.25,
                    "order": "START_FIRST",
                }
            },
        ),
        ("rollback_config: {parallelism: 0}", {"rollback": {"delay": "0s"}}),
        ("endpoint_mode: DNSRR", {"endpoint": {"mode": "DNSRR"}}),
    ],
)
def test_deploy_key_sets_service_field(text: str, expected: dict[str, Any]):
    fields = to_dict(service(f"deploy:\n  {text}"))
    del fields["annotations"], fields["task"]
    mode = {} if text.startswith(("mode:", "replicas:")) else {"replicated": {"replicas": "1"}}
    assert {**mode, **expected} == fields


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        (
            "restart_policy: {condition: on-failure, delay: 5s, max_attempts: 3, window: 120s}",
            {
                "restart": {
                    "condition": "ON_FAILURE",
                    "delay": "5s",
                    "max_attempts": "3",
                    "window": "120s",
                }
            },
        ),
        ("restart_policy: {delay: 5s}", {"restart": {"condition": "ANY", "delay": "5s"}}),
        (
            (
                "placement: {constraints: [node.role==manager], max_replicas_per_node: 1,"
                " preferences: [{spread: node.labels.zone}]}"
            ),
            {
                "placement": {
                    "constraints": ["node.role==manager"],
                    "preferences": [{"spread": {"spread_descriptor": "node.labels.zone"}}],
                    "max_replicas": "1",
                }
            },
        ),
        (
            (
                "resources: {limits: {cpus: '0.50', memory: 50M}, reservations: {cpus: 0.25, "
                "memory: 20971520, generic_resources: "
                "[{discrete_resource_spec: {kind: gpu, value: 2}}]}}"
            ),
            {
                "resources": {
                    "limits": {"nano_cpus": "500000000", "memory_bytes": "52428800"},
                    "reservations": {
                        "nano_cpus": "250000000",
                        "memory_bytes": "20971520",
                        "generic": [{"discrete_resource_spec": {"kind": "gpu", "value": "2"}}],
                    },
                }
            },
        ),
    ],
)
def test_deploy_key_sets_task_field(text: str, expected: dict[str, Any]):
    fields = to_dict(service(f"deploy:\n  {text}").task)
    del fields["container"]
    assert expected == fields


@pytest.mark.parametrize(
    ("text", "condition", "attempts"),
    [
        ("'no'", "NONE", 0),
        ("always", "ANY", 0),
        ("unless-stopped", "ANY", 0),
        ("on-failure:4", "ON_FAILURE", 4),
    ],
)
def test_restart_key_sets_restart_policy(text: str, condition: str, attempts: int):
    restart = service(f"restart: {text}").task.restart
    assert (condition, attempts) == (
        api.RestartPolicy.RestartCondition.Name(restart.condition),
        restart.max_attempts,
    )


def test_name_and_labels_identify_stack():
    spec = stack("""
        services:
          web:
            image: nginx:1
            labels: {a: 1}
            deploy: {labels: [b=2]}
    """).services["st_web"]
    assert "st_web" == spec.annotations.name
    namespace = {"com.docker.stack.namespace": "st"}
    image = {"com.docker.stack.image": "nginx:1"}
    assert {"b": "2"} | namespace | image == dict(spec.annotations.labels)
    assert {"a": "1"} | namespace == dict(spec.task.container.labels)


def test_logging_sets_driver_and_options():
    driver = service("logging: {driver: json-file, options: {max-size: 10m, max-file: 3}}").task
    assert {"max-size": "10m", "max-file": "3"} == dict(driver.log_driver.options)
    assert "json-file" == driver.log_driver.name


def ports(text: str) -> list[tuple[int, int, str, str]]:
    return [
        (
            port.published_port,
            port.target_port,
            api.PortConfig.Protocol.Name(port.protocol),
            api.PortConfig.PublishMode.Name(port.publish_mode),
        )
        for port in service(f"ports: [{text}]").endpoint.ports
    ]


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("3000", [(0, 3000, "TCP", "HOST")]),
        ("8080:80", [(8080, 80, "TCP", "HOST")]),
        ('"22:22"', [(22, 22, "TCP", "HOST")]),
        ('"127.0.0.1:8001:8001"', [(8001, 8001, "TCP", "HOST")]),
        ('"[::]:8001:8001"', [(8001, 8001, "TCP", "HOST")]),
        ('"6060:6060/UDP"', [(6060, 6060, "UDP", "HOST")]),
        ('"1-2"', [(0, 1, "TCP", "HOST"), (0, 2, "TCP", "HOST")]),
        ('"91-92:81-82"', [(91, 81, "TCP", "HOST"), (92, 82, "TCP", "HOST")]),
        ('"91-92:80"', [(91, 80, "TCP", "HOST"), (92, 80, "TCP", "HOST")]),
        ("{target: 80}", [(0, 80, "TCP", "HOST")]),
        (
            "{target: 80, published: 8080, protocol: sctp, mode: ingress}",
            [(8080, 80, "SCTP", "INGRESS")],
        ),
    ],
)
def test_ports_default_to_host_mode_without_routing_mesh(
    text: str, expected: list[tuple[int, int, str, str]]
):
    assert expected == ports(text)


REFERENCES = """
secrets:
  key: {file: key.txt}
  old: {external: true}
  named: {external: {name: own}}
configs:
  site: {file: key.txt, name: own-site}
"""


def test_secrets_and_configs_are_referred_to_by_full_name():
    text = """
        secrets: [old, key, {source: named, target: /t, uid: '3', gid: '4', mode: 0440}]
        configs: [site]
    """
    container = service(text, REFERENCES, files={"key.txt": b"k"}).task.container
    assert [
        ("old", "old", "", "", 0o444),
        ("own", "/t", "3", "4", 0o440),
        ("st_key", "key", "", "", 0o444),
    ] == [
        (ref.secret_name, ref.file.name, ref.file.uid, ref.file.gid, ref.file.mode)
        for ref in container.secrets
    ]
    assert [("own-site", "site")] == [(ref.config_name, ref.file.name) for ref in container.configs]


def test_container_secret_defaults_to_root_owner():
    text = "services: {web: {image: nginx, secrets: [s]}}\nsecrets: {s: {external: true}}"
    (secret,) = stack(text).services["st_web"].task.container.secrets
    assert ("0", "0") == (secret.file.uid, secret.file.gid)


def test_credential_spec_config_is_runtime_reference():
    spec = service("credential_spec: {config: site}", REFERENCES, files={"key.txt": b"k"})
    (reference,) = spec.task.container.configs
    assert ("own-site", "runtime") == (reference.config_name, reference.WhichOneof("target"))


def test_environment_overrides_env_files_and_bare_names_are_inherited():
    text = "env_file: [a.env, b.env]\nenvironment: {B: mine, D: }"
    files = {
        "a.env": b'\xef\xbb\xbf# comment\n\n  A=1 \r\nB="2"\nC\nE\nF=$A\n',
        "b.env": b"A=3=4\nG=\n",
    }
    env = service(text, files=files, C="c", D="d", G="g").task.container.env
    assert ["A=3=4", "B=mine", "C=c", "D=d", "F=$A", "G="] == list(env)


@pytest.mark.parametrize(
    "text",
    [
        "environment: {PROXY: ''}",
        "environment: [PROXY=]",
        "environment: {PROXY: '${NOTHING:-}'}",
        "env_file: e",
    ],
)
def test_empty_variable_is_not_inherited(text: str):
    env = service(text, files={"e": b"PROXY=\n"}, PROXY="http://mine").task.container.env
    assert ["PROXY="] == list(env)


@pytest.mark.parametrize("line", [b"=x", b"a b=c", b"\xff"])
def test_invalid_env_file_is_reported_with_line(line: bytes):
    error = stack_error("services: {w: {image: host, env_file: e}}", files={"e": b"A=1\n" + line})
    assert error.startswith("/srv/e:2: ")


def test_interpolated_values_are_converted_to_numbers_and_booleans():
    text = """
        tty: ${T}
        deploy: {replicas: "${N}", update_config: {max_failure_ratio: "${R}"}}
        ports: ["${P}:80"]
        healthcheck: {retries: "${N}", disable: "${F}"}
        init: ${UNSET}
    """
    top_level = ""
    with pytest.raises(Exception, match="init: must be true or false, not the string ''"):
        service(text, top_level, T="yes", N="3", R=".5", P="8080", F="off")
    spec = service(text.replace("${UNSET}", "${T}"), T="yes", N="3", R=".5", P="8080", F="off")
    assert (True, 3, 0.5, True) == (
        spec.task.container.tty,
        spec.replicated.replicas,
        spec.update.max_failure_ratio,
        spec.task.container.init.value,
    )
    assert 8080 == spec.endpoint.ports[0].published_port
