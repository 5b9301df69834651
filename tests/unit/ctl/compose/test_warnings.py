"""Lines about what a file says and does not get."""

import pytest

from tests.support.compose import stack, stack_error


def test_what_is_not_honoured_is_named():
    found = stack("""
        services:
          web: {image: host, build: ., depends_on: [db], ports: ["80:80"]}
          db: {image: host, build: {context: .}, networks: [back]}
        networks: {back: {driver: overlay}}
    """)
    assert (
        "ignoring unsupported option build (web, db)",
        (
            "there is no network driver: no task is attached to st_back; containers are on their "
            "engine's default network, host processes on the host's"
        ),
        (
            "0.yml:3: services.web.ports: there is no routing mesh: port 80 is published on the"
            " nodes that run a task (mode=host), and on no others"
        ),
    ) == found.notices


def test_a_label_for_selinux_is_read_over_with_a_line():
    found = stack("services: {web: {image: host, volumes: ['/a:/b:z', '/c:/d:Z,ro']}}")
    assert ("ignoring unsupported option selinux (web)",) == found.notices


def test_a_variable_that_is_not_set_is_told_once_with_its_line():
    found = stack(
        """
        services:
          web: {image: host, environment: {URL: 'db://u:${PASSWORD}@db', B: $PASSWORD}}
          two: {image: host, command: "echo $OTHER ${PASSWORD} ${EMPTY} ${C:-c} ${D-d}"}
    """,
        EMPTY="",
    )
    assert (
        "0.yml:3: PASSWORD is not set: filled in with nothing",
        "0.yml:4: OTHER is not set: filled in with nothing",
    ) == found.notices


def test_the_file_beside_it_that_has_a_missing_variable_is_named():
    files = {".env": b"TAG=7\nHOST=a\n"}
    told = ".env has TAG, and is not read for stacks: `set -a; . /srv/.env; set +a` sets it"
    found = stack("services: {a: {image: host, command: 'a$TAG$NAME'}}", files=files, HOST="b")
    assert told == found.notices[-1]
    for image in ("app:$TAG", "'app:${TAG:?which}'"):
        assert stack_error(f"services: {{a: {{image: {image}}}}}", files=files).endswith(
            f"; {told}"
        )


def test_a_constraint_that_no_node_fits_is_told_with_its_line():
    found = stack("""
        services:
          web:
            image: host
            deploy: {placement: {constraints: [node.hostame==a]}}
    """)
    place = "services.web.deploy.placement.constraints[0]"
    assert (
        f"0.yml:5: {place}: no node fits node.hostame==a: did you mean node.hostname?",
    ) == found.notices


@pytest.mark.parametrize(
    ("given", "found"), [(".", "/srv"), ("app/../x", "/srv/x"), ("~/a", "/home/me/a")]
)
def test_a_host_process_has_its_directory_from_where_the_file_is(given: str, found: str):
    made = stack(f"services:\n  web: {{image: host, working_dir: {given}}}", HOME="/home/me")
    assert found == made.services["st_web"].task.container.dir
    assert (f'0.yml:2: services.web.working_dir: "{given}" is {found} here',) == made.notices


@pytest.mark.parametrize("line", ["image: nginx, working_dir: app", "image: host, working_dir: /a"])
def test_any_other_directory_is_as_it_is_written(line: str):
    assert () == stack(f"services: {{web: {{{line}}}}}").notices


def test_what_compose_writes_of_a_project_is_a_stack():
    found = stack("""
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
    spec = found.services["st_web"]
    assert 8080 == spec.endpoint.ports[0].published_port
    assert (2, 256 << 20) == (spec.replicated.replicas, spec.task.resources.limits.memory_bytes)
    assert (
        "ignoring unsupported option name",
        "ignoring unsupported option platform (web)",
        "depends_on of web: there is no service db",
    ) == found.notices[:3]


@pytest.mark.parametrize(
    ("line", "said"),
    [
        ("image: host, deploy: {replicas: $X}", "must be a whole number, not the text ''"),
        ("image: 'app:$X'", "web.image: 'app:' is not a valid image name"),
        (
            "image: a, deploy: {placement: {constraints: ['node.id==$X']}}",
            "placement.constraints[0]: 'node.id==' is not a valid constraint: value '' is invalid",
        ),
    ],
)
def test_an_error_names_the_variable_that_was_missing(line: str, said: str):
    text = f"services:\n  web: {{{line}}}"
    error = stack_error(text)
    assert error.startswith("0.yml:2: services.web.")
    assert error.endswith(f"{said}; X is not set")


def test_keys_of_the_users_own_mean_nothing():
    text = """
        x-a: [1]
        services: {web: {image: a, volumes: [{type: volume, source: v, target: /v}], x-b: {c: d}}}
        volumes: {v: {x-c: 1}}
    """
    assert () == stack(text).notices
    cluster = stack(text.replace("x-c: 1", "x-cluster-spec: {}"))  # Docker's, for volumes to come
    assert ("ignoring unsupported option x-cluster-spec (v)",) == cluster.notices
