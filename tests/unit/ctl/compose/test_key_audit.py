"""Each Compose key takes effect, or the user gets a warning or an error."""

import copy
import json
from collections.abc import Iterator
from dataclasses import replace
from typing import Any

import pytest
import yaml

from swarmd.ctl.compose import validators
from swarmd.ctl.compose.errors import ComposeError, KeyPath, format_path
from swarmd.ctl.compose.schema import FILE
from swarmd.ctl.compose.stack import Stack, build_stack
from swarmd.ctl.compose.yaml_writer import write
from swarmd.rules.settings.options import OPTIONS
from tests.support.objects.compose import load, make_context, project, service, service_error, stack

EVERY_KEY = json.loads(
    json.dumps(
        yaml.safe_load("""
services:
  db: {image: db, restart: "no", healthcheck: {disable: true}, credential_spec: {file: f}}
  job: {image: job, network_mode: host, deploy: {mode: global-job}, credential_spec: {registry: r}}
  old: {image: old, cpus: 1, mem_limit: 1G, mem_reservation: 1G, pids_limit: 9, scale: 2}
  debug: {image: debug, profiles: [debug]}
  web:
    image: web
    cap_add: [CHOWN]
    cap_drop: [KILL]
    command: a
    configs: [{source: a, target: /t, uid: "1", gid: "1", mode: 256}]
    credential_spec: {config: a}
    depends_on: {db: {condition: service_healthy, restart: true}, absent: {required: false}}
    deploy:
      endpoint_mode: dnsrr
      replicas: 0
      labels: [a=b]
      update_config: &rollout
        {parallelism: 0, delay: 1s, failure_action: continue, monitor: 0s, max_failure_ratio: 0.5,
         order: start-first}
      rollback_config: *rollout
      resources:
        limits: {cpus: 1, memory: 1G, pids: 9}
        reservations:
          {cpus: 1, memory: 1G, generic_resources: [discrete_resource_spec: {kind: a, value: 1}]}
      restart_policy: {condition: on-failure, delay: 0s, max_attempts: 1, window: 1s}
      placement:
        constraints: [node.role==worker]
        preferences: [spread: node.labels.a]
        max_replicas_per_node: 1
    dns: 10.0.0.1
    dns_opt: [rotate]
    dns_search: a
    entrypoint: a
    env_file: [{path: f, format: raw}, {path: absent, required: false}]
    environment: [B=]
    extra_hosts: ["a:10.0.0.1"]
    group_add: [adm]
    healthcheck:
      {test: a, interval: 1s, timeout: 1s, start_period: 1s, start_interval: 1s, retries: 1}
    hostname: a
    init: false
    isolation: process
    labels: [a=b]
    logging: {driver: local, options: [a=b]}
    networks: {a: {aliases: [b], driver_opts: [a=b]}, b: {}}
    oom_score_adj: 1
    ports: [{target: 1, published: 2, protocol: udp, mode: host, host_ip: 127.0.0.1}]
    read_only: true
    secrets: [{source: a, target: /t, uid: "1", gid: "1", mode: 256}]
    security_opt: [no-new-privileges]
    stdin_open: true
    stop_grace_period: 0s
    stop_signal: HUP
    sysctls: [a=b]
    tmpfs: /t
    tty: true
    ulimits: {core: {soft: 0, hard: 1}}
    user: a
    volumes:
      - {type: volume, source: a, target: /a, volume: {nocopy: true, subpath: a}}
      - {type: volume, source: b, target: /b, read_only: true, consistency: cached}
      - {type: bind, source: /c, target: /c, bind: {propagation: shared, create_host_path: true}}
      - {type: tmpfs, target: /d, tmpfs: {size: 1M, mode: 448}}
    working_dir: /a
networks:
  a:
    <<: &driver {name: named, driver: macvlan, driver_opts: [a=b], labels: [a=b]}
    internal: true
    attachable: true
    ipam: {driver: a, config: [{subnet: 10.0.0.0/8, gateway: 10.0.0.1, ip_range: 10.0.0.0/9}]}
  b: &external {external: {name: other}}
volumes: {a: *driver, b: *external}
secrets: {a: *driver, b: *external, c: {file: f, template_driver: golang}, d: {environment: V}}
configs:
  a: {name: named, file: f, labels: [a=b], template_driver: golang}
  b: *external
  c: {content: a}
  d: {environment: V}
""")
    )
)


def build(document: dict[str, Any]) -> Stack:
    cluster = replace(make_context({"f": b"A='1'"}, V="1"), network_drivers={"overlay"})
    return build_stack("st", load([("f.yml", json.dumps(document).encode())], cluster), cluster)


RESOLVED_KEYS = {"version", "x-swarmd", "x-swarmd-defaults", "extends", "include"}


def keys(validator: validators.Validator, prefix: KeyPath = ()) -> Iterator[KeyPath]:
    """Yield the path of each supported key, with "*" for names and list positions."""
    match validator:
        case validators.Fields():
            for key in sorted(validator.known.keys() - RESOLVED_KEYS):
                yield (*prefix, key)
                yield from keys(validator.known[key], (*prefix, key))
        case validators.ListOf() | validators.MapOf():
            yield from keys(validator.item, (*prefix, "*"))
        case validators.Converted():
            yield from keys(validator.validator, prefix)
        case validators.OneOf():
            for alternative in validator.validators.values():
                yield from keys(alternative, prefix)


def remove(value: Any, key: KeyPath) -> bool:
    """Remove the first occurrence of the key; return whether there was one."""
    first, rest = key[0], key[1:]
    if first == "*":
        return any(
            remove(item, rest) for item in (value.values() if isinstance(value, dict) else value)
        )
    return first in value and (remove(value[first], rest) if rest else value.pop(first) is not None)


def test_every_supported_key_changes_the_result():
    complete = build(EVERY_KEY)
    for key in set(keys(FILE)) - {("name",)}:  # `deploy` reads that one
        document = copy.deepcopy(EVERY_KEY)
        assert remove(document, key), f"add {format_path(key)} to EVERY_KEY"
        try:
            result = build(document)
        except ComposeError:
            continue  # the key is required
        assert complete != result, format_path(key)


def test_every_service_option_has_a_key():
    examples = {name: option.example for name, option in OPTIONS.items()}
    examples["artifact"] = "/srv/app"  # a relative path would be resolved
    examples["domains"] = ""  # a job cannot have any
    web = {"image": "host", "deploy": {"mode": "global-job"}, "x-swarmd": examples}
    secrets = {
        examples[name]: {"external": True} for name in ("artifact_secret", "domain_certificate")
    }
    secrets |= {"db": {"external": True}, "app": {"external": True}}
    with pytest.raises(ComposeError, match="data_from: db is not a service of this file"):
        stack(json.dumps({"services": {"web": web}, "secrets": secrets}))
    services = {"web": web, "db": {"image": "postgres"}}
    spec = stack(json.dumps({"services": services, "secrets": secrets})).services["st_web"]
    examples |= {"data_from": "st_db.1", "data_name": "st_app"}
    assert examples == {name: spec.annotations.labels[OPTIONS[name].label] for name in OPTIONS}


@pytest.mark.parametrize(
    ("text", "label", "value"),
    [
        ("x-swarmd: {umask: 027}", "umask", "027"),
        ("x-swarmd: {nice: 0}", "nice", "0"),
        ("x-swarmd: {breaker: false}", "breaker", "off"),
        ("x-swarmd: {auto_port: true}", "port", "auto"),
        ("x-swarmd: {exit_codes: [0, 2]}", "exitcodes", "0,2"),
        ("deploy: {labels: {swarmd.umask: 077}}", "umask", "077"),
        ("deploy: {labels: {swarmd.umask: 77}}", "umask", "77"),
        ("deploy: {labels: {swarmd.pin: true}}", "pin", "true"),
        ("ports: ['127.0.0.1::80']", "listen", "0/tcp=127.0.0.1"),
        ("ports: ['80:80'], x-swarmd: {listen: 80/tcp=lo}", "listen", "80/tcp=lo"),
        ("depends_on: [db], x-swarmd: {depends_on: x}", "depends-on", "st_db=started,x=started"),
    ],
)
def test_option_values_survive_stack_config(text: str, label: str, value: str):
    document = f"services: {{db: {{image: db}}, web: {{image: host, {text}}}}}"
    for source in (document, write(project(document).value)):
        assert value == stack(source).services["st_web"].annotations.labels[f"swarmd.{label}"]


@pytest.mark.parametrize(("suffix", "enabled"), [("", True), (":true", True), ("=false", False)])
def test_privileges(suffix: str, enabled: bool):
    spec = service(f"group_add: [adm, 44]\nsecurity_opt: ['no-new-privileges{suffix}']")
    assert ["adm", "44"] == spec.task.container.groups
    assert enabled == spec.task.container.privileges.no_new_privileges


def test_long_ports_without_a_protocol_can_be_merged():
    text = "services: {web: {image: a, ports: [{target: 80, published: 1}]}}"
    (port,) = stack(text, text.replace("80", "81")).services["st_web"].endpoint.ports
    assert port.target_port == 81


@pytest.mark.parametrize(
    ("settings", "sections", "warning"),
    [
        ("restart: always, deploy: {restart_policy: {}}", "", "web.restart: ignored"),
        ("entrypoint: ''", "", "web.entrypoint: ignored"),
        ("healthcheck: {disable: true, retries: 2}", "", "healthcheck.retries: ignored"),
        ("security_opt: ['seccomp:a.json']", "", "security_opt[0]: ignored"),
        ("depends_on: {db: {required: false}}", "", "db.required: ignored"),
        ("ports: ['[::]:80:80']", "", "host_ip: ignored"),
        ("labels: [swarmd.cron=@daily]", "", "ignored as a container label"),
        ("x-swarmd: {nice: 5}", "", "only applies to host processes"),
        (
            "deploy: {mode: global, placement: {max_replicas_per_node: 2}}",
            "",
            "per node is ignored",
        ),
        ("deploy: {mode: global-job, rollback_config: {}}", "", "jobs have no rolling updates"),
        ("deploy: {rollback_config: {failure_action: rollback}}", "", "a failed rollback pauses"),
        ("image: host, networks: [a]", "networks: {a: {}}", "cannot join a Docker Engine network"),
        (
            "image: host, networks: [a]",
            "networks: {a: {name: bridge}}",
            "always has the host's network",
        ),
        ("networks: {a: {aliases: [b]}}", "networks: {a: {name: host}}", "a.aliases: ignored"),
        ("", "networks: {a: {internal: true}}", "no service uses this network"),
        ("", "networks: {default: {external: true, internal: true}}", "internal: ignored"),
        ("", "volumes: {a: {driver: nfs}}", "no service uses this volume"),
        ("", "secrets: {a: {external: true, file: f}}", "a.file: ignored"),
        ("", "secrets: {a: {file: f, driver_opts: [a=b]}}", "a.driver_opts: ignored"),
    ],
)
def test_ineffective_key_is_reported(settings: str, sections: str, warning: str):
    services = {"db": {"image": "db"}, "web": {"image": "web", **yaml.safe_load(f"{{{settings}}}")}}
    (notice,) = build({"services": services, **yaml.safe_load(f"{{{sections}}}")}).notices
    assert notice.startswith("f.yml:1: ")
    assert warning in notice


@pytest.mark.parametrize(
    ("text", "error"),
    [
        ("x-swarmd: {umask: 999}", "x-swarmd.umask: invalid swarmd.umask"),
        ("labels: [swarmd.umask=999]", "labels.swarmd.umask: invalid"),
        ("deploy: {labels: [swarmd.listen=80/tcp=127.0.0.l]}", "invalid swarmd.listen"),
        ("x-swarmd: {unmask: 7}", "did you mean 'umask'"),
        ("x-swarmd: {schedule: '@daily'}", "only jobs can have a schedule"),
        ("x-swarmd: {nice: 1}\nlabels: [swarmd.nice=2]", "conflicts with the label"),
        ("deploy: {x-swarmd: {pin: true}}", "directly under a service"),
        ("security_opt: ['no-new-privileges:ture']", "must be true or false"),
        ("ports: ['127.0.0.l:80:80']", "neither an IPv4 address nor an interface"),
        ("ports: ['[::1]:80:80']", "neither an IPv4 address nor an interface"),
        ("ports: ['127.0.0.1::80', '81']", "one address"),
    ],
)
def test_invalid_key_is_rejected_with_its_line(text: str, error: str):
    message = service_error(text)
    assert message.startswith("4: services.web.")
    assert error in message
