"""The variables and secrets that a service names for its setup command."""

import pytest

from swarmd import api
from swarmd.errors import InvalidArgumentError
from swarmd.rules.releases import artifacts
from swarmd.rules.settings import options, service_warnings
from tests.support.objects.compose import service


def spec_of(*env: str, secret_id: str = "first", **values: str) -> api.ServiceSpec:
    secret = api.SecretReference(secret_id=secret_id, file={"name": "token"})
    container = api.ContainerSpec(image="host", env=env, secrets=[secret])
    spec = api.ServiceSpec(task={"container": container})
    options.set_option(spec, options.OPTIONS["artifact"], f"upload:app@sha256:{'a' * 64}")
    options.set_option(spec, options.OPTIONS["artifact_setup"], "make")
    for name, text in values.items():
        options.set_option(spec, options.OPTIONS[f"artifact_setup_{name}"], text)
    return spec


def name_of(*env: str, **values: str) -> str:
    return artifacts.of_service(spec_of(*env, **values)).name


def test_release_without_named_inputs_keeps_its_name_from_0_3_0():
    assert "aaaaaaaaaaaaaaaa-51e897222ca26885" == name_of("A=1", memory="1g", cpus="2")


def test_only_named_inputs_change_the_release():
    name = name_of("A=1", "B=2", env="A,B")
    assert name == name_of("B=2", "A=0", "A=1", "C=3", env="B,A", secret_id="second")
    others = [
        name_of("A=1", "B=3", env="A,B"),
        name_of("A=1", "B=", env="A,B"),
        name_of("A=1", "B=2", "B", env="A,B"),
        name_of("A=1", "B=2"),
        name_of("A=1", "B=2", env="C"),
        name_of("A=1", "B=2", env="A,B", secrets="token"),
        name_of("A=1", "B=2", env="A,B", secrets="token", secret_id="second"),
    ]
    assert len(others) == len(set(others) - {name})


@pytest.mark.parametrize(
    ("spec", "message"),
    [
        (spec_of(secrets="token,npmrc"), "no secret or config with the target npmrc"),
        (spec_of("A={{.Service.Name}}", env="A"), "A contains a template"),
        (spec_of(env="A=1"), "without values"),
        (spec_of(memory="512"), "with a unit"),
        (spec_of(cpus="-1"), "number of CPUs"),
    ],
)
def test_invalid_setting_is_rejected(spec, message):
    with pytest.raises(InvalidArgumentError, match=message):  # noqa: PT012
        options.check_spec(spec)
        artifacts.check_spec(spec)


def test_variable_that_the_service_does_not_set_is_reported():
    (warning,) = service_warnings.of_spec(spec_of("A=1", env="A,TYPO"))
    assert "does not get TYPO" in warning


def test_compose_names_a_secret_by_its_key():
    keys = "artifact: ./app, artifact_setup: make, artifact_setup_secrets: [token]"
    text = f"secrets: [token]\nx-swarmd: {{{keys}, artifact_setup_cpus: 0.5}}"
    spec = service(text, "secrets: {token: {external: true, name: other}}")
    assert ["token"] == list(dict(artifacts.of_service(spec).inputs.files))
    assert 0.5 == options.of_service(spec).artifact_setup_cpus
