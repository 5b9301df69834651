"""The rules of `swarmd deploy` that tests/interop/compose_parity cannot compare: mostly errors."""

import time
from dataclasses import replace

import pytest

from swarmd.ctl.compose import commands, env_file
from swarmd.ctl.compose.errors import ComposeError
from swarmd.ctl.compose.stack import build_stack
from swarmd.rules.settings.spec_defaults import Source, new_kept
from tests.support.objects.compose import load, make_context, project

KEPT = new_kept(Source.DEPLOY, {"user": "app"})


def deploy(*texts, files=None, **environment):
    contents = {name: text.encode() for name, text in (files or {}).items()}
    context = replace(make_context(contents, **environment), as_compose=True, kept=KEPT)
    loaded = load([(f"{n}.yml", text.encode()) for n, text in enumerate(texts)], context)
    loaded.require_variables(context)
    build_stack("st", loaded, context)
    return loaded


def error(*texts, **kwargs):
    with pytest.raises(ComposeError) as caught:
        deploy(*texts, **kwargs)
    return str(caught.value)


def web(keys):
    return f"services: {{web: {{image: host, {keys}}}}}\n"


@pytest.mark.parametrize(
    ("line", "compose", "stack"),
    [
        ('A="x y"  # main', "x y", '"x y"  # main'),
        ("A=$B/$$", "b/$", "$B/$$"),
        ("A='$2b$10$x'", "$2b$10$x", "'$2b$10$x'"),
        ("A=$2b$10$9", "$2b$10$9", "$2b$10$9"),
        ("A=k7{{Qz", 'k7{{"{{"}}Qz', "k7{{Qz"),
    ],
)
def test_each_command_reads_an_env_file_as_its_model_does(line, compose, stack):
    text = web("env_file: ~/e")
    as_compose = deploy(text, files={"/home/e": line}, B="b", HOME="/home")
    as_stack = project(text, files={"/home/e": line.encode()}, B="b", HOME="/home")
    for loaded, value in ((as_compose, compose), (as_stack, stack)):
        assert loaded.section("services")["web"]["environment"] == {"A": value}


@pytest.mark.parametrize("value", ["$2b$10$hush", "$2b$10$x", '"$argon2id$v=19$hush"', "a$hush"])
def test_ambiguous_dollar_sign_is_refused_only_if_the_value_is_used(value):
    message = error(web("env_file: e"), files={"e": f"B=1\nA={value}"}, x="set")
    assert all(part in message for part in ("/srv/e:2: A ", "single quotes", "format: raw"))
    assert "hush" not in message
    values = {}
    env_file.parse(".env", f"A={value}\nB=1".encode(), {}, values)
    assert deploy(web("user: $B"), **values).section("services")["web"]["user"] == "1"
    for text in (web("user: $A"), web("environment: [A]"), "secrets: {a: {environment: A}}"):
        assert "single quotes" in error(web(""), text, **values)


def test_unset_variable_is_refused_only_if_it_affects_the_stack():
    unused = "x-a: $A\nservices: {b: {image: $B, profiles: [b]}, c: {image: c, build: $C}}"
    assert not deploy(unused).missing
    files = {"base.yml": "services: {a: {user: $USED}, b: {user: $UNUSED}}"}
    message = error(web("extends: {file: base.yml, service: a}"), files=files)
    assert message.startswith("/srv/base.yml:1: USED is not set")
    assert "UNUSED" not in message
    assert "write ${B:-}" in error(web("env_file: e"), files={"e": "A=${B}"})


@pytest.mark.parametrize(
    ("text", "operator"),
    [("a && b", "&&"), ("a|b", "|"), ("a 2>&1", ">&"), ("a '&&' \\; \"|\" $(b|c)", "")],
)
def test_only_unquoted_operators_are_found(text, operator):
    assert commands.find_operator(text, as_compose=True) == operator


def test_only_docker_stack_has_comments_in_commands():
    text = web("command: 'notify #ops now'")
    assert deploy(text).section("services")["web"]["command"] == ["notify", "#ops", "now"]
    assert project(text).section("services")["web"]["command"] == ["notify"]


def test_paths_and_defaults_belong_to_their_own_project():
    files = {
        "sub/c.yml": """
            x-swarmd-defaults: {artifact: ., nice: 2}
            services: {api: {image: host, working_dir: app}, bare: {image: host}}""",
        "lib/base.yml": "services: {base: {image: host, working_dir: run, x-swarmd: {nice: 3}}}",
    }
    main = """
        include: [sub/c.yml]
        x-swarmd-defaults: {nice: 1, artifact_setup: make, umask: "027"}
        services:
          web: {extends: {file: lib/base.yml, service: base}}
          bare: {x-swarmd: {artifact: ""}}"""
    services = deploy(main, files=files).section("services")
    assert {name: (s.get("working_dir"), s["x-swarmd"]) for name, s in services.items()} == {
        "api": ("app", {"artifact": "sub", "artifact_setup": "make", "nice": "2", "umask": "027"}),
        "bare": (None, {"nice": "2", "umask": "027"}),
        "web": ("lib/run", {"nice": "3", "umask": "027"}),
    }


def test_include_does_not_read_the_undecided_env_file_of_the_main_project():
    files = {"c.yml": web("user: '${A:-none}'"), ".env": "A=file"}
    assert deploy("include: [c.yml]", files=files).section("services")["web"]["user"] == "none"


@pytest.mark.parametrize(
    ("text", "other", "message"),
    [
        ("include: [a.yml]", "include: [a.yml]", "/srv/a.yml:1: include[0]: circular reference"),
        ("include: [b.yml]", "", "0.yml:1: include[0]: cannot read /srv/b.yml"),
        ("include: [a.yml]", "\n" + web("ports: 1"), "/srv/a.yml:2: services.web.ports: must"),
        ("include: [a.yml]", "\n" + web("restart: x"), "/srv/a.yml:2: services.web.restart: 'x'"),
        (web("extends: web"), "", "services.web.extends: circular reference"),
        (web("extends: {file: a.yml, service: b}"), web(""), "/srv/a.yml has no service b"),
        (
            "services: {a: {image: a, depends_on: [b]}, b: {image: b, profiles: [b]}}",
            "",
            "COMPOSE_PROFILES has none of the profiles of b",
        ),
    ],
)
def test_invalid_reference_is_located(text, other, message):
    assert message in error(text, files={"a.yml": other})


LARGE = "x" * 100_000
BOMBS = {
    "aliases": (f"x-a: &a {LARGE}\n" + web(f"command: [{'*a,' * 20_000}]"), {}),
    "variables": (web(f"command: [{'$BIG,' * 20_000}]"), {}),
    "env_file": (web("env_file: e"), {"e": "A=$BIG\n" + "A=$A$A\n" * 40}),
    "extends": (
        f"services:\n a: {{user: {LARGE}}}\n"
        + "".join(f" s{n}: {{extends: a}}\n" for n in range(5000)),
        {},
    ),
    "include": (
        "include: [0.yml]",
        {f"{n}.yml": f"include: [{n + 1}.yml, {n + 1}.yml]" for n in range(40)} | {"40.yml": "{}"},
    ),
}


@pytest.mark.parametrize("name", BOMBS)
def test_small_files_cannot_expand_without_limit(name):
    text, files = BOMBS[name]
    start = time.process_time()
    message = error(text, files=files, BIG=LARGE)
    assert " MiB" in message or "more than 500 files" in message
    assert time.process_time() - start < 5
