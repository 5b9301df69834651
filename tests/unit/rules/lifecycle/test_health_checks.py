"""The options of built-in health checks, and the rules for replacing a hung task early."""

import pytest

from swarmd import api
from swarmd.errors import InvalidArgumentError
from swarmd.rules.lifecycle import health_checks, one_off
from swarmd.rules.replicas import overlap
from swarmd.rules.settings import options


def build(settings, targets=(), image="host", test=()):
    labels = dict(f"swarmd.{item}".split("=", 1) for item in settings.split(";"))
    ports = {"ports": [{"target_port": port} for port in targets]}
    container = {"image": image, "healthcheck": {"test": test}}
    spec = api.ServiceSpec(
        annotations={"labels": labels}, task={"container": container}, endpoint=ports
    )
    options.check_spec(spec)
    health_checks.check_spec(spec)
    return api.Task(service_annotations=spec.annotations, spec=spec.task, endpoint=ports)


@pytest.mark.parametrize(
    ("arguments", "expected"),
    [
        (("health-http=/up;health-host=a.test:81", [80, 80]), (80, "/up", "a.test:81")),
        (("health-http=:9000/up;port=auto", [80]), (9000, "/up", "")),
        (("health-http=80/up;port=auto", [80]), (0, "/up", "")),
        (("health-tcp=auto;port=auto",), (0, "", "")),
        (("health-tcp=auto;port=auto", [80], "nginx"), (80, "", "")),
        (("health-tcp=80", [], "nginx", ["NONE"]), None),
    ],
)
def test_request(arguments, expected):
    assert (expected and health_checks.Request(*expected)) == health_checks.request_of(
        build(*arguments)
    )


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        (("health-http=http://other.test/up",), "URL-encoded path"),
        (("health-http=80/a b",), "URL-encoded path"),
        (("health-http=80/\r\nX:y",), "URL-encoded path"),
        (("health-http=65536/",), "must be a port"),
        (("health-http=80/;health-host=a\r\nX:y",), "host name"),
        (("health-http=/", [80, 443]), "needs a port"),
        (("health-tcp=auto",), "needs a port"),
        (("health-http=80/;health-tcp=auto",), "conflicts"),
        (("health-tcp=80", [], "host", ["CMD", "true"]), "conflicts"),
    ],
)
def test_invalid_check(arguments, message):
    with pytest.raises(InvalidArgumentError, match=message):
        build(*arguments)


@pytest.mark.parametrize("setting", ["health-http=/", "health-tcp=auto", "health-action=withdraw"])
def test_container_needs_a_swarmd_node(setting):
    (option,) = options.needing_swarmd(build(setting, [80], "nginx"))
    assert setting.startswith(option.flag.removeprefix("--"))


def test_one_off_task_is_not_checked():
    task = build("health-tcp=80;watchdog=1s")
    service = api.Service(spec={"annotations": task.service_annotations, "task": task.spec})
    assert () == options.of_task(one_off.build(service)).used


@pytest.mark.parametrize(
    "obstacle",
    [
        {"spec": {"container": {"stop_grace_period": {"seconds": 10}}}},
        {"spec": {"container": {"mounts": [{"target": "/data"}]}}},
        {"spec": {"networks": [{"addresses": ["192.0.2.5"]}]}},
        {"endpoint": {"ports": [{"publish_mode": "HOST", "published_port": 80}]}},
        {"service_annotations": {"labels": {"swarmd.node-loss": "at-most-one"}}},
        {"service_annotations": {"labels": {"swarmd.runtime-directory": "web"}}},
        {"job_iteration": {}},
        {"volumes": [{}]},
        {"assigned_generic_resources": [{}]},
    ],
)
def test_obstacles_to_an_early_replacement(obstacle):
    task = build("port=auto", [80])
    task.spec.container.stop_grace_period.seconds = 11
    assert overlap.allows_early_replacement(task)
    task.MergeFrom(api.Task(**obstacle))
    assert not overlap.allows_early_replacement(task)
