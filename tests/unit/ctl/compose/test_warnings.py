"""Tests for warnings about Compose files."""

import pytest

from tests.support.objects.compose import stack, stack_error


def test_unsupported_features_are_reported():
    result = stack("""
        services:
          web: {image: host, build: ., depends_on: [db], ports: ["80:80"]}
          db: {image: host, build: {context: .}, networks: [back]}
        networks: {back: {driver: overlay}}
    """)
    assert (
        "ignoring unsupported option build (web, db)",
        (
            "there is no network driver: nothing is attached to st_back; containers use their "
            "engine's default network, and host processes use the host network"
        ),
        (
            "0.yml:3: services.web.ports: there is no routing mesh: port 80 is open only where the"
            " program runs (mode=host)"
        ),
    ) == result.notices


def test_selinux_label_is_ignored_with_warning():
    result = stack("services: {web: {image: host, volumes: ['/a:/b:z', '/c:/d:Z,ro']}}")
    assert ("ignoring unsupported option selinux (web)",) == result.notices


def test_unset_variable_is_reported_once_with_line():
    result = stack(
        """
        services:
          web: {image: host, environment: {URL: 'db://u:${PASSWORD}@db', B: $PASSWORD}}
          two: {image: host, command: "echo $OTHER ${PASSWORD} ${EMPTY} ${C:-c} ${D-d}"}
    """,
        EMPTY="",
    )
    assert (
        "0.yml:3: PASSWORD is not set: using an empty string",
        "0.yml:4: OTHER is not set: using an empty string",
    ) == result.notices


def test_dotenv_file_with_missing_variable_is_mentioned():
    files = {".env": b"TAG=7\nHOST=a\n"}
    hint = ".env defines TAG, but is not read for this stack: load it with `--env-file /srv/.env`"
    result = stack("services: {a: {image: host, command: 'a$TAG$NAME'}}", files=files, HOST="b")
    assert hint == result.notices[-1]
    for image in ("app:$TAG", "'app:${TAG:?which}'"):
        assert stack_error(f"services: {{a: {{image: {image}}}}}", files=files).endswith(
            f"; {hint}"
        )


def test_misspelled_constraint_is_reported_with_line():
    result = stack("""
        services:
          web:
            image: host
            deploy: {placement: {constraints: [node.hostame==a]}}
    """)
    key_path = "services.web.deploy.placement.constraints[0]"
    assert (
        f"0.yml:5: {key_path}: no node matches node.hostame==a: did you mean node.hostname?",
    ) == result.notices


@pytest.mark.parametrize(
    ("configured", "resolved"), [(".", "/srv"), ("app/../x", "/srv/x"), ("~/a", "/home/me/a")]
)
def test_host_process_working_dir_is_relative_to_file(configured: str, resolved: str):
    result = stack(f"services:\n  web: {{image: host, working_dir: {configured}}}", HOME="/home/me")
    assert resolved == result.services["st_web"].task.container.dir
    assert (
        f'0.yml:2: services.web.working_dir: "{configured}" resolves to {resolved}',
    ) == result.notices


@pytest.mark.parametrize("line", ["image: nginx, working_dir: app", "image: host, working_dir: /a"])
def test_container_or_absolute_working_dir_has_no_warning(line: str):
    assert () == stack(f"services: {{web: {{{line}}}}}").notices


def test_docker_compose_config_output_is_accepted():
    result = stack("""
        name: shop
        services:
          web:
            command: null
            entrypoint: null
            depends_on: {db: {condition: service_started, required: true}}
            env_file: [{path: none.env, required: false}]
            image: nginx
            platform: linux/amd64
            networks: {default: null}
            ports: [{mode: ingress, target: 80, published: "8080", protocol: tcp}]
            volumes:
            deploy: {replicas: 2.0, resources: {limits: {cpus: 0.5, memory: "268435456"}}}
        networks: {default: {name: shop_default}}
    """)
    spec = result.services["st_web"]
    assert 8080 == spec.endpoint.ports[0].published_port
    assert (2, 256 << 20) == (spec.replicated.replicas, spec.task.resources.limits.memory_bytes)
    assert (
        "ignoring unsupported option platform (web)",
        "depends_on of web: undefined service db",
    ) == result.notices[:2]


@pytest.mark.parametrize(
    ("line", "message"),
    [
        ("image: host, deploy: {replicas: $X}", "must be an integer, not the string ''"),
        ("image: 'app:$X'", "web.image: 'app:' is not a valid image name"),
        (
            "image: a, deploy: {placement: {constraints: ['node.id==$X']}}",
            "placement.constraints[0]: 'node.id==' is not a valid constraint: value '' is invalid",
        ),
    ],
)
def test_error_names_unset_variable(line: str, message: str):
    text = f"services:\n  web: {{{line}}}"
    error = stack_error(text)
    assert error.startswith("0.yml:2: services.web.")
    assert error.endswith(f"{message}; X is not set")


def test_extension_keys_are_ignored():
    text = """
        x-a: [1]
        services: {web: {image: a, volumes: [{type: volume, source: v, target: /v}], x-b: {c: d}}}
        volumes: {v: {x-c: 1}}
    """
    assert () == stack(text).notices
    cluster = stack(text.replace("x-c: 1", "x-cluster-spec: {}"))  # Docker's cluster volume key
    assert ("ignoring unsupported option x-cluster-spec (v)",) == cluster.notices


def test_env_file_names_the_values_that_differ_from_compose():
    text = "services: {a: &a {image: a, env_file: e}, b: *a}"
    result = stack(text, files={"e": b'A="hush"\nexport B = ${A}\nC= it\'s'})
    assert ['A="hush"', "B=${A}", "C= it's"] == result.services["st_a"].task.container.env
    assert [
        "/srv/e: quotes are kept in A",
        "/srv/e: ${NAME} is not expanded in B",
        "/srv/e: surrounding spaces are kept in C",
    ] == [notice.partition(", unlike")[0] for notice in result.notices]


@pytest.mark.parametrize(
    ("value", "warnings"), [("pw # c", 1), ("pa$$", 1), ("$B", 1), ("pw ", 1), ("a#b $5", 0)]
)
def test_env_file_value_that_compose_would_change_is_reported(value, warnings):
    result = stack("services: {a: {image: a, env_file: e}}", files={"e": f"A={value}".encode()})
    assert warnings == len(result.notices)


def test_profiles_select_services_and_other_compose_keys_are_reported():
    text = "services: {a: {image: a, profiles: [x], gpus: all}, b: {image: b, profiles: [y]}}"
    result = stack(text, COMPOSE_PROFILES="w,x")
    assert ["st_a"] == list(result.services)
    assert result.notices == (
        "skipping service b: COMPOSE_PROFILES has none of its profiles",
        "ignoring unsupported option gpus (a)",
    )
