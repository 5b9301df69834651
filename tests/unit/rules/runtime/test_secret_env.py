"""The rules for secrets as variables that clients, managers and agents share."""

import pytest

from swarmd import api
from swarmd.errors import InvalidArgumentError
from swarmd.rules.releases import artifacts
from swarmd.rules.runtime import secret_env
from swarmd.rules.settings import options, service_warnings
from tests.support.objects import compose
from workers.agent.tasks.dependencies import DependencySet

SECRETS = "secrets: {a: {external: true}, b: {external: true}}"


def service(settings: str) -> api.ServiceSpec:
    spec = compose.service(f"x-swarmd: {{{settings}}}", SECRETS)
    for reference in spec.task.container.secrets:
        reference.secret_id = reference.secret_name
    return spec


def task_of(spec: api.ServiceSpec) -> api.Task:
    return api.Task(spec=spec.task, service_annotations=spec.annotations)


def resolve(spec: api.ServiceSpec, **data: bytes) -> dict[str, str]:
    values = options.of_service(spec)
    return secret_env.resolve(values, spec.task.container, lambda item: data[item.secret_id])


def test_later_file_applies():
    spec = service("secret_env_file: [b, a]")
    assert {"A": "a", "B": "b"} == resolve(spec, a=b"A=a", b=b"A=b\nB=b")


def test_only_one_line_end_is_removed():
    assert {"A": " 'x'\n"} == resolve(service("secret_env: {A: a}"), a=b" 'x'\n\n")


def test_large_value_is_refused():
    with pytest.raises(InvalidArgumentError, match="secret a: a variable cannot exceed"):
        resolve(service("secret_env: {A: a}"), a=b"x" * (128 << 10))


def test_label_without_a_reference_is_refused():
    spec = service("secret_env: {A: a}")
    del spec.task.container.secrets[:]
    with pytest.raises(InvalidArgumentError, match=r"with the target swarmd\.secret-env\.a"):
        resolve(spec)


@pytest.mark.parametrize("image", ["host", "nginx"])
def test_task_needs_a_swarmd_node(image):
    spec = service("secret_env: {A: a}, secret_env_file: b")
    spec.task.container.image = image
    required = options.needing_swarmd(task_of(spec))
    assert ["secret_env", "secret_env_file"] == [option.name for option in required]


@pytest.mark.parametrize(("name", "secret"), [("A", "a"), ("OTHER", "b")])
def test_build_depends_only_on_the_secret_of_a_named_variable(name, secret):
    build = f"artifact: 'https://example.com/a', artifact_setup: make, artifact_setup_env: {name}"
    release = artifacts.of_service(service(f"{build}, secret_env: {{A: a}}, secret_env_file: b"))
    assert [secret] == [secret_id for _, secret_id in release.inputs.files]


@pytest.mark.parametrize("setting", ["secret_env: {A: a}", "secret_env_file: a"])
def test_build_variable_from_a_secret_causes_no_warning(setting):
    build = "artifact: 'https://example.com/a', artifact_setup: make, artifact_setup_env: A"
    assert [] == list(service_warnings.of_spec(service(f"{build}, {setting}")))


def test_values_to_mask_are_unknown_without_the_secret_or_for_a_template():
    task, dependencies = task_of(service("secret_env: {A: a}")), DependencySet()
    assert dependencies.secret_values(task) is None
    dependencies.secrets["a"] = api.Secret(spec={"data": b"one\ntwo"})
    assert ["one", "two"] == dependencies.secret_values(task)
    dependencies.secrets["a"].spec.templating.name = "golang"
    assert dependencies.secret_values(task) is None


def test_build_depends_on_the_format_of_its_secret():
    build = "artifact: 'https://example.com/a', artifact_setup: make, artifact_setup_env: A"
    spec = service(f"{build}, secret_env_file: a")
    before = artifacts.of_service(spec).name
    secret_env.set_format(spec.task.container.secrets[0], expands=True)
    assert before != artifacts.of_service(spec).name
