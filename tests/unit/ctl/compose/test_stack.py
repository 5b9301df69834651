"""Tests for a stack's networks, secrets and configs, and for merging files."""

import pytest

from tests.support.objects.compose import project, stack, stack_error

SERVICE = "services: {web: {image: host}}\n"
LABELS = {"com.docker.stack.namespace": "st"}


def test_secret_and_config_specs():
    result = stack(
        SERVICE
        + """
secrets:
  key: {file: ./key, labels: {a: b}, template_driver: golang}
  driven: {driver: vault, driver_opts: {path: x}, name: own}
  others: {external: true}
configs:
  site: {file: /srv/site}
""",
        files={"key": b"secret", "site": b"html"},
    )
    assert {"st_key", "own"} == set(result.secrets)
    key, with_driver = result.secrets["st_key"], result.secrets["own"]
    assert (b"secret", "golang") == (key.data, key.templating.name)
    assert LABELS | {"a": "b"} == dict(key.annotations.labels)
    assert (b"", "vault", {"path": "x"}) == (
        with_driver.data,
        with_driver.driver.name,
        dict(with_driver.driver.options),
    )
    assert b"html" == result.configs["st_site"].data
    assert ["others"] == result.external["secret"]


def test_config_supports_inline_content():
    result = stack("services: {a: {image: b}}\nconfigs: {c: {content: 'port=$PORT'}}", PORT="80")
    assert b"port=80" == result.configs["st_c"].data


def test_only_used_networks_are_created():
    result = stack("""
        services:
          web: {image: nginx, networks: {front: {aliases: [a]}, out: , host: }}
        networks:
          front: {internal: true, ipam: {config: [{subnet: 10.1.0.0/16}]}, labels: [a=b]}
          out: {external: true, name: shared}
          host: {external: true, name: host}
          unused: {}
    """)
    (front,) = result.networks.values()
    assert ("st_front", True, "10.1.0.0/16") == (
        front.annotations.name,
        front.internal,
        front.ipam.configs[0].subnet,
    )
    assert LABELS | {"a": "b"} == dict(front.annotations.labels)
    assert ["shared"] == result.external["network"]
    assert ["host"] == [attachment.target for attachment in result.services["st_web"].task.networks]
    assert "nothing is attached to st_front, shared;" in result.notices[0]


def test_no_default_network_without_overlay_support():
    result = stack(SERVICE)
    assert ({}, ()) == (result.networks, result.notices)
    assert "default" in stack(SERVICE + "networks: {default: {}}").notices[0]


def test_host_network_is_not_attached_to_host_processes():
    text = "services: {w: {image: host, networks: [h]}}\nnetworks: {h: {external: {name: host}}}"
    result = stack(text)
    assert ((), 0) == (result.notices, len(result.services["st_w"].task.networks))


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("secrets: {a: {}}", "0.yml:2: secrets.a: needs a file, an environment variable, or"),
        ("secrets: {a: {file: none}}", "secrets.a.file: cannot read /srv/none: No such file"),
        ("secrets: {a: {driver: d, file: none}}", "cannot have both a driver and a file"),
        ("secrets: {a: {external: {name: b}, name: c}}", "remove external.name"),
        ("configs: {a: {driver: d}}", "configs.a: unknown key 'driver'; valid keys: name, ext"),
        ("networks: {a: {driver: 1}}", "networks.a.driver: must be a string, not 1"),
        ("volumes: {a: [1]}", "volumes.a: must be a mapping, not a list"),
        ("volumes: {a: {external: 1}}", "volumes.a.external: must be true or false or a mapping"),
    ],
)
def test_invalid_object_is_rejected(text: str, message: str):
    assert message in stack_error(SERVICE + text)


BASE = """
version: "3.8"
services:
  web:
    image: one
    command: [a, b]
    environment: [A=1, B=2]
    ports: ["80:80", "81:81/udp"]
    volumes: ["/a:/x", "/b:/y"]
    dns: [1.1.1.1]
    secrets: [s]
    healthcheck: {test: a, interval: 5s}
    logging: {driver: json-file, options: {a: 1}}
    deploy: {replicas: 2, labels: {a: b}, update_config: {parallelism: 2, delay: 5s}}
  db: {image: db}
secrets: {s: {external: true}}
"""
OVERRIDE = """
version: "3.8"
services:
  web:
    image: two
    command: c
    environment: {B: 3}
    ports: ["80:8080", "9:9"]
    volumes: ["/c:/x"]
    dns: 2.2.2.2
    secrets: [{source: s, target: t}]
    healthcheck: {test: b}
    logging: {options: {b: 2}}
    deploy: {replicas: 3, update_config: {delay: 6s}}
  new: {image: new}
"""


def test_later_file_extends_and_overrides_earlier_file():
    services = project(BASE, OVERRIDE).section("services")
    assert {"web", "db", "new"} == set(services)
    assert {
        "image": "two",
        "command": ["c"],
        "environment": {"A": "1", "B": "3"},
        "ports": [
            {"target": 8080, "published": 80, "protocol": "tcp"},
            {"target": 81, "published": 81, "protocol": "udp"},
            {"target": 9, "published": 9, "protocol": "tcp"},
        ],
        "volumes": [
            {"type": "bind", "source": "/c", "target": "/x"},
            {"type": "bind", "source": "/b", "target": "/y"},
        ],
        "dns": ["1.1.1.1", "2.2.2.2"],
        "secrets": [{"source": "s", "target": "t"}],
        "healthcheck": {"test": ["CMD-SHELL", "b"], "interval": "5s"},
        "logging": {"driver": "json-file", "options": {"a": "1", "b": "2"}},
        "deploy": {
            "replicas": 3,
            "labels": {"a": "b"},
            "update_config": {"parallelism": 2, "delay": "6s"},
        },
    } == services["web"]


def test_changing_log_driver_discards_earlier_options():
    override = 'version: "3.8"\nservices: {web: {logging: {driver: syslog}}}'
    assert {"driver": "syslog"} == project(BASE, override).section("services")["web"]["logging"]


def test_merging_a_file_with_itself_changes_nothing():
    assert project(BASE).value == project(BASE, BASE).value


def test_files_of_different_versions_merge():
    assert stack(BASE).services == stack(BASE, BASE.replace("3.8", "3.7")).services
