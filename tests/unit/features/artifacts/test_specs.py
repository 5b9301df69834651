"""The artifact options of a service."""

import pytest

from swarmd import api
from swarmd.errors import InvalidArgumentError
from swarmd.rules.labels import STACK
from swarmd.rules.releases import artifact_sources, artifacts
from swarmd.rules.runtime import host_tasks
from swarmd.rules.settings import options
from tests.support.objects.compose import service, service_error

PIN = f"@sha256:{'a' * 64}"


def spec_of(image: str = "host", **labels: str) -> api.ServiceSpec:
    spec = api.ServiceSpec(task={"container": {"image": image}})
    for name, text in labels.items():
        options.set_option(spec, options.OPTIONS[name], text)
    return spec


@pytest.mark.parametrize(
    ("text", "name"),
    [
        (f"https://example.com/v1/app%201.tgz?key=a/b#app-1/src{PIN}", "app 1.tgz"),
        ("http://example.com/%2e%2e", "artifact"),
        (f"upload:app{PIN}", "app"),
        (f"upload:c#{PIN}", "c#"),
        (f"upload:c#/#src/app{PIN}", "c#"),
        ("https://example.com/assets/123#name=app.jar", "app.jar"),
        ("../app@2", "app@2"),
    ],
)
def test_source_round_trip(text, name):
    source = artifact_sources.parse(text)
    assert (text, name) == (str(source), source.name)


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("s3://bucket/app", "http"),
        ("https://user:pass@example.com/app", "--artifact-secret"),
        ("https://example.com/app@sha256:abc", "64 hexadecimal"),
        ("https://example.com/app#sha256=abc", "@sha256:"),
        ("https://example.com/app#../x", "directory in the archive"),
        ("https://example.com/app#name=../x", "file name"),
        (f"upload:app/#../x{PIN}", "directory in the archive"),
        ("https:///app", "host"),
        ("upload:app", "digest"),
    ],
)
def test_invalid_source(text, message):
    with pytest.raises(ValueError, match=message):
        artifact_sources.parse(text)


@pytest.mark.parametrize(
    ("spec", "message"),
    [
        (spec_of(artifact=f"./app{PIN}"), "only swarmctl can upload"),
        (spec_of(artifact="https://example.com/a"), "not pinned"),
        (spec_of(artifact=f"https://example.com/a{PIN}", artifact_secret="s"), "the secret s"),
        (spec_of("nginx", artifact=f"upload:a{PIN}"), "only applies to host processes"),
        (spec_of("nginx", data_directory="true"), "use a volume"),
    ],
)
def test_incomplete_spec_is_rejected(spec, message):
    with pytest.raises(InvalidArgumentError, match=message):
        artifacts.check_spec(spec)


def test_release_name_is_stable():
    release = artifacts.of_service(spec_of(artifact=f"upload:app{PIN}", artifact_setup="make"))
    assert "aaaaaaaaaaaaaaaa-51e897222ca26885" == release.name


def test_compose_resolves_the_path_and_the_secret():
    secrets = "secrets: {token: {external: true, name: download}}"
    spec = service("x-swarmd: {artifact: ./app, artifact_secret: token}", secrets)
    assert "/srv/app" == str(options.of_service(spec).artifact)
    assert "download" == artifacts.secret_reference(spec.task.container).secret_name
    assert "other is not defined" in service_error("x-swarmd: {artifact_secret: other}", secrets)


def test_setup_runs_once_for_each_directory_of_an_upload():
    def names(**labels: str) -> set[str]:
        sources = (f"upload:app{directory}{PIN}" for directory in ("", "/#a", "/#b"))
        return {artifacts.of_service(spec_of(artifact=text, **labels)).name for text in sources}

    assert (1, 3) == (len(names()), len(names(artifact_setup="make")))


@pytest.mark.parametrize(
    "artifact",
    [
        "x-swarmd: {artifact: .}",
        "labels: {swarmd.artifact: .}",
        "deploy: {labels: [swarmd.artifact=.]}",
    ],
)
def test_compose_keeps_a_relative_working_directory_inside_the_artifact(artifact):
    for configured, stored in {"./backend/": "backend", ".": "", "/opt": "/opt"}.items():
        assert stored == service(f"{artifact}\nworking_dir: {configured}").task.container.dir


def test_working_directory_cannot_leave_the_artifact():
    spec = spec_of(artifact=f"upload:app{PIN}")
    spec.task.container.dir = "../other"
    with pytest.raises(InvalidArgumentError, match="outside the artifact"):
        host_tasks.check_spec(spec.task, (), spec.annotations.labels)


def test_sandboxed_build_is_shared_only_within_its_stack():
    def name(stack: str, **labels: str) -> str:
        spec = spec_of(artifact=f"upload:app{PIN}", artifact_setup="make", **labels)
        spec.annotations.labels[STACK] = stack
        return artifacts.of_service(spec).name

    sandboxed = {name(stack, sandbox="true") for stack in ("shop", "blog", "")}
    assert 4 == len({*sandboxed, name("shop"), name("blog")})
