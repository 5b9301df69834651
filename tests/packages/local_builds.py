"""Deploy, restart and roll back `docker build -t app .`, with both of Docker's image stores."""

import itertools
import json

import pytest

pytestmark = pytest.mark.timeout(900)
NUMBERS = itertools.count(1)
SERVICE = {
    "image": "app",
    "network_mode": "host",
    "stop_signal": "SIGKILL",
    "deploy": {"update_config": {"monitor": "2s"}, "rollback_config": {"monitor": "1s"}},
}
DOCKERFILE = """
FROM scratch
COPY busybox /bin/busybox
ARG V
ENV V=$V
CMD ["/bin/busybox", "sh", "-c", "test $V != broken && exec /bin/busybox sleep 1d"]
"""
TAGS = "docker images --format '{{.Repository}}' | grep -c swarmd.invalid"


@pytest.fixture(scope="module")
def layered():
    return False


@pytest.fixture(scope="module", params=["classic", "containerd"])
def server(request, cloud):
    number = next(NUMBERS)
    server = cloud.add_server(f"node{number}", f"10.0.0.{number}")
    config = {"features": {"containerd-snapshotter": request.param == "containerd"}}
    server.check(f"""
        mkdir -p /etc/docker; echo '{json.dumps(config)}' >/etc/docker/daemon.json
        apt update; apt install docker.io docker-cli docker-buildx /srv/dist/swarmd_*.deb
        systemctl enable swarmd; swarmd start
    """)
    assert ("containerd.snapshotter" in server.check("docker info")) == (request.param != "classic")
    yield server
    cloud.power_off(server)


class App:
    """A stack with one service. Its image has the stack's name."""

    def __init__(self, server, name):
        self.server, self.name = server, name
        stack = json.dumps({"services": {"web": SERVICE | {"image": name}}})
        server.check(f"mkdir /srv/{name}; cp /usr/bin/busybox /srv/{name}")
        (server.tree / f"srv/{name}/Dockerfile").write_text(DOCKERFILE)
        (server.tree / f"srv/{name}/compose.yml").write_text(stack)

    def run(self, script, status=0):
        actual, output = self.server.run(f"cd /srv/{self.name}; {script}")
        assert actual == status, f"{script}: {output}"
        return " ".join(output.split())

    def build(self, version, deploy=None):
        self.run(f"docker build -t {self.name} --build-arg V={version} --label {self.name} .")
        return "" if deploy is None else self.run("swarmd deploy", deploy)

    @property
    def container(self):
        listing = f"docker ps -qf name=^{self.name}_web"
        self.server.wait(f"test $({listing} | wc -l) = 1", 90)
        return self.run(listing)

    @property
    def version(self):
        return self.run(f"docker exec {self.container} /bin/busybox sh -c 'echo $V'")


@pytest.fixture
def app(server):
    app = App(server, f"app{next(NUMBERS)}")
    yield app
    server.run(f"swarmd rm {app.name}")


def test_retry_is_recorded_and_a_broken_build_is_undone(app):
    app.run("swarmd deploy", 1)
    app.build(1, deploy=0)
    assert "back at revision" in app.build("broken", deploy=1)
    assert app.version == "1"
    app.build("broken")  # In containerd's store, this has another ID.
    assert "keeps build" in app.run(f"swarmd restart {app.name}")
    assert app.version == "1"
    app.build(2, deploy=0)
    app.run(f"swarmd stop {app.name}; docker system prune -f; swarmd start {app.name}")
    app.run(f"swarmd rollback {app.name}")
    assert app.version == "1"


def test_only_a_deployment_or_a_restart_adopts_a_build(cloud, server, app):
    app.build(1, deploy=0)
    container = app.container
    assert "Nothing changed" in app.build(1, deploy=0)
    app.build(2)
    assert app.container == container
    app.run(f"docker kill {container}")
    assert app.version == "1"
    server.check("systemctl reboot || true")
    cloud.finish_reboot(server)
    server.wait("swarmd status --check")
    assert app.version == "1"
    app.run(f"swarmd restart {app.name}")
    assert app.version == "2"
    app.run(f"docker system prune -f; swarmd rollback {app.name}_web")
    assert app.version == "1"
    app.run(f"docker rmi {app.name}; swarmd restart {app.name}")
    assert app.version == "1"


def test_docker_client_keeps_and_restores_the_record(app):
    docker = "docker -H unix:///var/run/swarmd-docker.sock"
    app.build(1, deploy=0)
    app.run(f"{docker} stack deploy --detach=false -c compose.yml {app.name}")
    app.build(2, deploy=0)
    app.run(f"docker system prune -f; {docker} service rollback {app.name}_web")
    assert app.version == "1"
    app.build("broken")
    app.run(f"swarmctl service update --force --update-failure-action rollback {app.name}_web", 1)
    assert app.version == "1"


def test_single_service_is_updated_by_its_tag(app):
    name = f"{app.name}_web"
    app.build(1)
    flags = "--network host --stop-signal KILL --update-monitor 1s --rollback-monitor 1s"
    app.run(f"swarmctl service create --name {name} {flags} {app.name}")
    for version, tag in (("2", app.name), ("3", f"{app.name}:latest")):
        app.build(version)
        app.run(f"swarmctl service update --image {tag} {name}")
        assert app.version == version
    app.run(f"swarmd rollback --to 1 {name}")
    assert app.version == "1"
    app.run(f"swarmd rm {name}")


def test_rollback_to_a_deleted_build_fails_and_stops_nothing(app):
    app.build(1, deploy=0)
    app.build(2, deploy=0)
    container = app.container
    assert "recorded build stays" in app.run("DOCKER_HOST=unix:///missing swarmd deploy")
    app.run(f"docker system prune -af; docker image inspect {app.name}")
    assert "lacks build" in app.run(f"swarmd rollback {app.name}", 1)
    assert app.container == container


def test_only_the_tag_is_removed_and_a_pulled_image_has_none(server, app):
    app.build(1, deploy=0)
    server.check(f"swarmd rm {app.name}")
    server.wait(f"! {TAGS}")
    server.check(f"""
        apt install docker-registry
        sed -i '/^auth:/,+3d' /etc/docker/registry/config.yml; systemctl restart docker-registry
        docker tag {app.name} localhost:5000/app
        sed -i 's|"{app.name}"|"localhost:5000/app", "build": "."|' /srv/{app.name}/compose.yml
    """)
    server.wait("docker push localhost:5000/app")
    assert "docker push" not in app.run("swarmd deploy")
    app.run("swarmd deploy --resolve-image never --name other; swarmd restart")
    app.run("docker build -t localhost:5000/app --build-arg V=2 .")
    assert "first run `docker push localhost:5000/app" in app.run("swarmd deploy")
    app.run(f"! {TAGS}; swarmd rm other")
