"""The table of service options, and reading options from stored labels."""

import pytest

from swarmd import api
from swarmd.rules.networking import listening
from swarmd.rules.settings import options, service_warnings


def spec(labels: dict[str, str], container: dict[str, str] | None = None) -> api.ServiceSpec:
    task = {"container": {"image": "host", "labels": container}}
    return api.ServiceSpec(annotations={"labels": labels}, task=task)


def task(labels: dict[str, str]) -> api.Task:
    return api.Task(service_annotations={"labels": labels}, spec=spec({}).task)


@pytest.mark.parametrize("option", options.OPTIONS.values(), ids=lambda option: option.name)
def test_example_sets_exactly_its_option(option: options.Option):
    values = options.of_service(spec({option.label: option.example}))
    names = {"data_directory": ["pin"], "data_name": ["pin", "data_directory"]}.get(option.name, [])
    implied = [options.OPTIONS[name] for name in names]
    assert ([*implied, option], {}) == (options.in_use(values), values.invalid)


@pytest.mark.parametrize(
    ("label", "text", "value"),
    [
        ("swarmd.umask", "0027", 0o27),
        ("swarmd.umask", "0", 0),
        ("swarmd.umask", "", 0o22),
        ("swarmd.nice", "0", 0),
        ("swarmd.nice", "-20", -20),
        ("swarmd.breaker", "false", False),
        ("swarmd.breaker", "OFF", False),
        ("swarmd.stopasgroup", "t", True),
        ("swarmd.cron.paused", " Yes ", True),
        ("swarmd.exitcodes", "0, 2", {0, 2}),
        ("swarmd.notify-timeout", "0", 0),
        ("swarmd.runtime-directory", "a/b/,c", ("a/b", "c")),
        ("swarmd.env-file", "/a b,-/c", ("/a b", "-/c")),
        ("swarmd.depends-on", "db, x=healthy", {"db": "started", "x": "healthy"}),
    ],
)
def test_values_are_typed(label: str, text: str, value: object):
    assert value == getattr(options.of_task(task({label: text})), options.BY_LABEL[label].name)


def test_container_labels_override_process_options_only():
    both = spec({"swarmd.umask": "027"}, {"swarmd.umask": "077", "swarmd.pin": "true"})
    values = options.of_service(both)
    assert (0o77, False) == (values.umask, values.pin)
    pin, umask = service_warnings.of_spec(both)
    assert pin.startswith("swarmd.pin is ignored as a container label")
    assert umask.startswith("service label swarmd.umask is ignored")


@pytest.mark.parametrize(
    ("typed", "meant"),
    [
        ("swarmd.depends_on", "swarmd.depends-on"),
        ("swarmd.schedule", "swarmd.cron"),
        ("swarmd.exit-codes", "swarmd.exitcodes"),
        ("Swarmd.Listen", "swarmd.listen"),
        ("swarmd.unmask", "swarmd.umask"),
        ("swarm.listen", "swarmd.listen"),
    ],
)
def test_misspelled_label_gets_a_suggestion(typed: str, meant: str):
    warning = f"unknown option {typed} is ignored; did you mean {meant}?"
    assert [warning] == service_warnings.of_spec(spec({typed: "1", "traefik.port": "80"}))


@pytest.mark.parametrize(
    "name", ["depends_on", "breaker", "auto_port", "stop_as_group", "notify_timeout"]
)
def test_harmless_option_with_an_invalid_stored_value_has_its_default(name):
    option = options.OPTIONS[name]
    stored = task({option.label: "a=b=c"})
    values = options.of_task(stored)
    assert (list(values.invalid), getattr(values, name)) == ([option], options.DEFAULTS[name])
    options.check_task(stored)


def test_unreadable_restrictions_fail_closed():
    assert options.of_task(task({"swarmd.pin": "ture"})).pin
    with pytest.raises(options.InvalidOptionError, match=r'invalid swarmd\.umask "999"'):
        options.check_task(task({"swarmd.umask": "999", "swarmd.stopasgroup": "maybe"}))


@pytest.mark.parametrize(
    ("stored", "sent"),
    [
        ("9000/tcp=127.0.0.l", "9000/tcp=127.0.0.1"),
        ("9000/tcp=", "9000/tcp=127.0.0.1"),
        ("9000=10.0.0.1", "30000/tcp=127.0.0.1,9000/tcp=127.0.0.1"),
        ("9000/tcp=eth0,junk", "30000/tcp=127.0.0.1,9000/tcp=eth0"),
        ("0/tcp=10.0.0.1", "30000/tcp=10.0.0.1"),
        ("9000/tcp=0.0.0.0", ""),
    ],
)
def test_agents_receive_valid_bind_addresses(stored: str, sent: str):
    service = api.Service(spec=spec({"swarmd.listen": stored}))
    for requested, allocated in ((9000, 9000), (0, 30000)):
        service.spec.endpoint.ports.add(published_port=requested)
        service.endpoint.ports.add(published_port=allocated)
    assert sent == listening.effective_label(service)


def test_network_settings_that_swarmd_ignores_are_reported():
    network = api.Network(
        driver_state={"name": "swarmd"}, spec={"ipv6_enabled": True, "network": "x"}
    )
    network.spec.driver_config.options.update(
        {"encrypted": "", "encrypt": "", "com.docker.network.driver.mtu": "big"}
    )
    network.spec.ipam.driver.options["a"] = "b"
    ignored = [text.partition(" is ignored")[0] for text in service_warnings.of_network(network)]
    assert [
        "IPv6",
        "config-from",
        "driver option 'encrypt'",
        "MTU 'big'",
        "IPAM option 'a'",
    ] == ignored
