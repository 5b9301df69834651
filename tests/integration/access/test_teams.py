"""Teams deploy with `swarmctl` within grants that have limits and shared objects."""

import hashlib
import json
import shutil
import socket
import ssl
import subprocess
import threading

import pytest

from swarmd import api
from tests.support.nodes.cluster import RealNode
from tests.support.nodes.sandbox import ctl, visible_directory
from tests.support.nodes.unix_users import open_to_users
from tests.support.servers.artifact_server import ArtifactServer, tar_of

ADDRESS = "198.18.0.2"  # of the test's own namespace, because a deployer cannot use loopback


@pytest.fixture(scope="module")
def directory():
    with visible_directory() as path:
        yield path


@pytest.fixture(scope="module")
def node(directory):
    with RealNode("--engine-addr=supervisor://") as node:
        open_to_users(node)
        node.environment["SSL_CERT_FILE"] = str(directory / "server.crt")
        node.run()
        yield node


@pytest.fixture(autouse=True)
def remove_services(node):
    yield
    for service_id in ctl(node, "service", "ls", "-q").split():
        node.remove_service(service_id)


def stack_file(services: dict[str, dict], **sections) -> str:
    base = {"image": "host", "user": "www-data", "command": "sleep 1000"}
    members = {
        name: base | fields | {"x-swarmd": {"sandbox": True} | fields.get("x-swarmd", {})}
        for name, fields in services.items()
    }
    return json.dumps({"services": members, **sections})


def deploy(user, stack: str, text: str, *flags: str):
    return user.ctl("stack", "deploy", "-c-", *flags, stack, stdin=text)


def deployed(user, stack: str, text: str, *flags: str) -> str:
    return user.output("stack", "deploy", "-c-", *flags, stack, stdin=text)


def stored(node) -> list[api.Service]:
    return list(node.call("ListServices", api.ListServicesRequest()).services)


def test_previews_use_shared_objects_within_the_caps(node, users, directory):
    (directory / "token").write_text("shared token\n")
    (directory / "uploads").mkdir()
    shutil.chown(directory / "uploads", "www-data")
    ctl(node, "secret", "create", "token", str(directory / "token"))
    limits = f"--writable-path {directory}/uploads --secret token --max-memory 64m --max-replicas 3"
    user = users[0].grant(
        "deployer", "--stack=pr-*", "--run-as=www-data", "--no-private-network", *limits.split()
    )
    assert f"deployer of stack pr-* (run as www-data, with {limits})" in user.output("whoami")
    assert limits in ctl(node, "role", "ls")
    listed = json.loads(ctl(node, "role", "ls", "--format=json"))
    assert ("deployer", "64m") == (listed["Role"], listed["MaxMemory"])

    db = {"secrets": ["token"], "x-swarmd": {"writable_path": [f"{directory}/uploads"]}}
    web = {"depends_on": {"db": {"condition": "service_started", "restart": True}}}
    text = stack_file({"db": db, "web": web}, secrets={"token": {"external": True}})
    deployed(user, "pr-1", text)
    script = f'cp "$CREDENTIALS_DIRECTORY/token" {directory}/uploads'
    user.output("exec", "--one-off", "pr-1_db", "sh", "-c", script)
    assert "shared token\n" == (directory / "uploads/token").read_text()
    specs = [service.spec for service in stored(node)]
    assert {64 << 20} == {spec.task.resources.limits.memory_bytes for spec in specs}

    assert "Would" not in deployed(user, "pr-1", text, "--dry-run")
    deployed(user, "pr-1", text)
    user.output("service", "update", "--detach", "--limit-memory=0", "pr-1_db")
    assert [spec.task for spec in specs] == [service.spec.task for service in stored(node)]
    assert "4 replicas in stack pr-*" in deploy(user, "pr-2", text).stderr
    assert "4 replicas" in user.ctl("service", "scale", "pr-1_web=3").stderr


def test_refused_deployment_lists_everything_and_creates_nothing(node, users):
    user = users[0].grant("deployer", "--stack=blog", "--run-as=www-data")
    services = {
        "web": {"user": "root", "secrets": ["key", "missing"], "configs": ["site"]},
        "db": {"x-swarmd": {"read_only_path": ["/etc"], "artifact": "http://example.com/app"}},
    }
    secrets = {"key": {"file": "/etc/passwd"}, "missing": {"external": True}}
    configs = {"site": {"file": "/etc/passwd", "name": "other_site"}}
    error = deploy(user, "blog", stack_file(services, secrets=secrets, configs=configs)).stderr
    for text in (
        *("config other_site with this name", "blog_web with --user root", "the node's network"),
        *("blog_db with --read-only-path /etc", "unencrypted URL", "secret not found: missing"),
    ):
        assert text in error
    for kind in ("service", "secret", "config", "network"):
        assert "blog_" not in ctl(node, kind, "ls")


def test_file_may_keep_an_unchanged_service_of_an_admin(node, users, directory):
    user = users[0].grant(
        "deployer", "--stack=kept", "--run-as=www-data", "--max-memory=64m", "--no-private-network"
    )
    (directory / "tool").mkdir()
    (directory / "tool/code").write_text("tool\n")
    root = {"user": "root", "secrets": ["key"], "x-swarmd": {"artifact": f"{directory}/tool"}}
    secrets = {"key": {"file": "/etc/passwd"}}
    (directory / "kept.yml").write_text(stack_file({"root": root}, secrets=secrets))
    ctl(node, "stack", "deploy", "--detach", "-c", str(directory / "kept.yml"), "kept")
    deployed(user, "kept", stack_file({"root": root, "web": {}}, secrets=secrets), "--detach")


@pytest.fixture
def server(directory):
    key, certificate = directory / "server.key", directory / "server.crt"
    request = "openssl req -x509 -nodes -newkey ec -pkeyopt ec_paramgen_curve:P-256 -subj /CN=test"
    files = ("-keyout", key, "-out", certificate, "-addext", f"subjectAltName=IP:{ADDRESS}")
    subprocess.run([*request.split(), *files], check=True, capture_output=True)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(certificate, key)
    with ArtifactServer() as server:
        server.socket.close()
        server.socket = context.wrap_socket(socket.create_server((ADDRESS, 0)), server_side=True)
        server.url = f"https://{ADDRESS}:{server.socket.getsockname()[1]}"
        threading.Thread(target=server.serve_forever, args=(0.02,), daemon=True).start()
        yield server
        server.shutdown()


def test_each_stack_that_supplies_an_artifact_can_deploy_it(users, directory, server):
    archive = tar_of({"code": b"release\n"})
    (directory / "app.tar").write_bytes(archive)
    path, url = f"{directory}/app.tar", server.add("app.tar", archive)
    pin = f"@sha256:{hashlib.sha256(archive).hexdigest()}"

    def using(source: str) -> str:
        return stack_file({"web": {"x-swarmd": {"artifact": source}}})

    for user, source in zip(users, (path, path, url, url + pin), strict=True):
        user.grant("deployer", f"--stack={user.name}", "--run-as=www-data", "--no-private-network")
        if user is users[1]:
            assert "already uses it" in deploy(user, user.name, using(f"upload:app{pin}")).stderr
            forged = server.add("other.tar", tar_of({"code": b"other\n"})) + pin
            assert "checksum mismatch" in deploy(user, user.name, using(forged)).stderr
            assert "Would create" in deployed(user, user.name, using(source), "--dry-run")
        deployed(user, user.name, using(source))
        assert "release\n" == user.output("exec", f"{user.name}_web", "cat", "code")
