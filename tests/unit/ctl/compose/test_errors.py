"""Compose errors include the line, the key path and a suggested fix."""

import pytest

from swarmd.ctl.compose.errors import ComposeError
from swarmd.ctl.compose.stack import build_stack
from tests.support.objects.compose import make_context, project, service_error, stack_error


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("imagee: x", "3: services.web: unknown key 'imagee'; did you mean 'image'?"),
        ("deploy: {replica: 1}", "services.web.deploy: unknown key 'replica'; did you mean 'repl"),
        ("schedule: '@daily'", "services.web: schedule must be under the service's x-swarmd key"),
        ("logging: {zzz: 1}", "services.web.logging: unknown key 'zzz'; valid keys: driver, opt"),
        ("ports: 80", "services.web.ports: must be a list, not 80"),
        ("ports: ['80:x']", "services.web.ports[0]: '80:x' is not [[IP:]HOST:]CONTAINER[/PROTOC"),
        (
            "ports: ['1-2:1-3']",
            "services.web.ports[0]: the port ranges in '1-2:1-3' have different lengths",
        ),
        ("ports: ['80:80/icmp']", "'icmp' is not tcp, udp or sctp"),
        ("ports: ['70000']", "'70000' is not"),
        ("ports: [true]", "services.web.ports[0]: 'True' is not"),
        ("ports: [{published: 80}]", "services.web.ports[0]: target is missing"),
        ("user: 1000", "services.web.user: must be a string, not 1000: put it in quotes"),
        (
            "environment: {A: [a]}",
            "environment.A: must be a string or a number, not a list",
        ),
        ("environment: {A: [1]}", "environment.A: must be a string or a number, not a list"),
        ("tty: 'yes'", "services.web.tty: must be true or false, not the string 'yes'"),
        ('command: "a \'b"', "services.web.command: unterminated quote: close it"),
        ("deploy: {mode: swarm}", "must be one of replicated, global, replicated-job, global-job"),
        ("deploy: {replicas: -1}", "services.web.deploy.replicas: must be between 0 and"),
        ("deploy: {replicas: 'x'}", "deploy.replicas: must be an integer, not the string 'x'"),
        ("deploy: {mode: global, replicas: 1}", "replicas cannot be used with mode global"),
        (
            "stop_grace_period: 1mm",
            "'1mm' is not a duration such as 300ms, 5s or 1h30m",
        ),
        (
            "healthcheck: {interval: 1d}",
            "'1d' is not a duration such as 300ms, 5s or 1h30m; the longest unit is h",
        ),
        ("deploy: {update_config: {delay: 10}}", "must be a duration such as 10s or 1m30s, not 10"),
        ("deploy: {resources: {limits: {memory: x}}}", "must be a size such as 512M or 1.5G"),
        ("deploy: {resources: {limits: {cpus: x}}}", "'x' is not a number of cores such as 0.5"),
        (
            "deploy: {resources: {limits: {cpus: 9999999999}}}",
            "'9999999999' is not a number of cores such as 0.5",
        ),
        ("healthcheck: {test: a, disable: true}", "test and disable cannot be used together"),
        ("restart: sometimes", "'sometimes' is not one of no, always, unless-stopped, on-failure"),
        ("extra_hosts: [nohost]", "services.web.extra_hosts: 'nohost' is not HOST:IP"),
        ("secrets: [none]", "secrets[0]: secret none is not defined in the top-level secrets"),
        ("credential_spec: {file: a, registry: b}", "only one of file, registry may be given"),
        ("networks: [none-such]", "network none-such is not defined in the top-level networks"),
        ("extends: {service: a}", "0.yml has no service a"),
        ("scale: 1\ndeploy: {replicas: 2}", "scale: conflicts with deploy.replicas"),
        ("env_file: none.env", "env_file[0]: cannot read /srv/none.env: No such file or directory"),
        ('hostname: "a\\0b"', "services.web.hostname: contains a NUL byte"),
        ("stop_grace_period: 9999999999h", "stop_grace_period"),
    ],
)
def test_invalid_service_is_rejected(text: str, message: str):
    assert message in service_error(text)


def test_invalid_stack_name_is_rejected():
    with pytest.raises(ComposeError) as caught:
        build_stack("läden", project("services: {web: {image: host}}"), make_context())
    assert str(caught.value).startswith("'läden' is not a valid stack name: letters and digits")


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("[]", "0.yml:1: must be a mapping, not a list"),
        ("services: {}", "0.yml: no services are defined"),
        ("services: {'a b': {image: host}}", "services: 'a b' is not a valid name here"),
        ("services: {a.b: {image: host}}", "invalid name st_a.b"),
        (f"services: {{{'a' * 70}: {{image: host}}}}", "has over 63 characters"),
        ("services: {a: {}}", "services.a: image is missing"),
        ("service: {}", "unknown key 'service'; did you mean 'services'?"),
        (
            "version: '2.4'\nservices: {a: {foo: 1}}",
            "0.yml:1: version: version '2.4' is not supported",
        ),
        ("version: 3", "version: must be one of 3, 3.0"),
    ],
)
def test_invalid_file_is_rejected(text: str, message: str):
    assert message in stack_error(text)
