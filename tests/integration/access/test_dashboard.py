"""Dashboard sessions of users with a role."""

import contextlib
import json
import re
from http.client import IncompleteRead
from urllib.error import HTTPError
from urllib.parse import urljoin
from urllib.request import Request, urlopen

import pytest

from swarmd import api
from swarmd.rules.labels import STACK
from tests.integration.deployments.stacks import ctl, served, write_release
from tests.support.nodes.cluster import wait

pytestmark = pytest.mark.timeout(120)


class Session:
    """The requests of a browser that has opened a link."""

    def __init__(self, link):
        self.link = link.strip()
        with urlopen(self.link) as page:
            self._token = re.search(r'name="session" content="(.+?)"', page.read().decode())[1]

    def open(self, path, **body):
        headers = {"Authorization": f"Bearer {self._token}", "Content-Type": "application/json"}
        data = json.dumps(body).encode() if body else None
        return urlopen(Request(urljoin(self.link, path), data, headers), timeout=30)

    def request(self, path, **body):
        try:
            response = self.open(path, **body)
        except HTTPError as error:
            response = error
        with response:
            return response.status, response.read().decode()

    def act(self, path, **body):
        """Run an action, and return its outcome."""
        status, text = self.request(path, **body)
        while status == 200 and "operation" in (state := json.loads(text)):
            status, text = self.request(
                f"/operation/{state['operation']}?version={state['version']}"
            )
        assert 200 == status, text
        return state


def log_in(user):
    return Session(user.output("ui", "--print"))


def read_to_end(stream):
    with contextlib.suppress(IncompleteRead):
        stream.read()


@pytest.fixture(scope="module")
def services(node):
    for name in ("shop", "bank"):
        flags = (f"--name={name}_web", f"--label={STACK}={name}", "--env=PASSWORD=hunter2")
        script = f"echo hello from {name}; exec sleep 1000"
        result = node.ctl("service", "create", "--detach", *flags, "host", "sh", "-c", script)
        assert 0 == result.returncode, result.stderr
    node.settled()
    listed = node.call("ListServices", api.ListServicesRequest()).services
    return {service.spec.annotations.labels[STACK]: service.id for service in listed}


def test_viewer_sees_only_its_stack_while_an_admin_is_connected(node, users, services):
    admin = Session(node.ctl("ui", "--print").stdout)
    viewer = log_in(users[0].grant("viewer", "--stack=shop"))
    with admin.open("/live") as everything:
        assert set(services.values()) == set(json.loads(everything.readline())["service"])
        with viewer.open("/live") as live:
            line = live.readline().decode()
            snapshot = json.loads(line)
            assert ([services["shop"]], True) == (list(snapshot["service"]), snapshot["readOnly"])
            status, tasks = viewer.request(f"/node/{next(iter(snapshot['node']))}")
            assert (200, True) == (status, "shop_web" in tasks)
            assert "bank" not in line + tasks
            for resource in ("service", "usage"):
                assert 200 == viewer.request(f"/{resource}/{services['shop']}")[0]
            for resource in ("service", "usage", "logs"):
                assert 403 == viewer.request(f"/{resource}/{services['bank']}")[0]
    status, message = viewer.request("/restart", id=services["shop"])
    assert (403, True) == (status, "requires the operator role for stack shop" in message)


def test_operator_acts_under_its_own_name(node, users, services):
    operator = log_in(users[0].grant("operator", "--stack=shop"))
    assert 0 == node.ctl("service", "update", "--env-add=RELEASE=2", "shop_web").returncode
    for action in ("scale", "restart", "roll-back", "stop", "start"):
        assert not operator.act(f"/{action}", id=services["shop"], count=2)["failed"], action
    assert "by games on " in node.ctl("explain", "shop_web").stdout
    assert "hunter2" in node.ctl("service", "inspect", "--format=json", "shop_web").stdout
    assert 403 == operator.request("/restart", id=services["bank"])[0]
    assert 403 == operator.request("/drain", id=node.report["node_id"])[0]


def test_restarts_do_not_roll_out_a_failed_release(node, users, tmp_path):
    operator = users[0].grant("operator", "--stack=late")
    ctl(node, f"{write_release(tmp_path, 1)} late")
    slow = write_release(tmp_path, 2, "until [ -e go ]; do sleep 0.1; done")
    ctl(node, f"{slow} --timeout 2s late", 1)
    (tmp_path / "go").touch()
    wait(lambda: ctl(node, "service ps late_migrate").stdout.count("Complete") > 1, "the migration")
    ctl(node, "stack restart late")
    operator.output("service", "restart", "late_web")
    assert not log_in(operator).act("/restart", id="late_web")["failed"]
    wait(lambda: len(served(tmp_path)) > 3, "three restarts")
    assert ["1"] * 4 == served(tmp_path)
    ctl(node, "stack rm late")


def test_viewer_sees_only_the_deployments_and_usage_of_its_stack(node, users, tmp_path):
    def read_feed(session, count):
        """Return all updates until each kind has this many objects."""
        text, seen = "", {"history": {}, "usage": {}}
        with session.open("/live") as live:
            while any(len(views) < count for views in seen.values()):
                text += (line := live.readline().decode())
                for kind, views in seen.items():
                    views.update(json.loads(line)[kind])
        return text, seen

    for name in ("ours", "theirs"):
        ctl(node, f"{write_release(tmp_path, 1)} {name}")
    viewer = log_in(users[0].grant("viewer", "--stack=ours"))
    assert "theirs" in read_feed(Session(node.ctl("ui", "--print").stdout), 2)[0]
    text, seen = read_feed(viewer, 1)
    assert "theirs" not in text
    assert ["ours"] == list(seen["history"])
    assert 1 == len(seen["usage"])
    ctl(node, "stack rm ours theirs")


def test_viewer_sees_no_variable_in_the_error_of_a_deployment(node, users, tmp_path):
    service = {"image": "host", "command": "/no/swordfish", "environment": {"KEY": "swordfish"}}
    service["deploy"] = {"restart_policy": {"condition": "none"}}
    (tmp_path / "stack.json").write_text(json.dumps({"services": {"web": service}}))
    assert "swordfish" in ctl(node, f"stack deploy -c {tmp_path}/stack.json faulty", 1).stderr
    with log_in(users[0].grant("viewer", "--stack=faulty")).open("/live") as live:
        line = next(line.decode() for line in live if json.loads(line)["history"])
    assert (True, False) == ("cannot be run" in line, "swordfish" in line)
    listing = users[0].output("deployment", "ls", "--format={{json .}}", "faulty")
    assert (True, False) == ("cannot be run" in listing, "swordfish" in listing)
    ctl(node, "stack rm faulty")


def test_rollback_preview_follows_the_roles(node, users, tmp_path):
    for version in (1, 2):
        ctl(node, f"{write_release(tmp_path, version, f'true swordfish{version}')} past")
    path = "/roll-back-stack/past"
    assert "swordfish1" in Session(node.ctl("ui", "--print").stdout).request(path)[1]
    status, text = log_in(users[0].grant("operator", "--stack=past")).request(path)
    assert (200, True, False) == (status, "  env V" in text, "swordfish" in text)
    assert 403 == log_in(users[1].grant("viewer", "--stack=past")).request(path)[0]
    ctl(node, "stack rm past")


def test_revocation_ends_streams_and_later_requests(users, services):
    user = users[0].grant("viewer")
    session = log_in(user)
    with session.open("/live") as live, session.open(f"/logs/{services['bank']}") as logs:
        assert live.readline()
        assert any(b"hello from bank" in line for line in logs)
        user.revoke()
        read_to_end(live)
        read_to_end(logs)
    assert 403 == session.request("/live")[0]


def test_limited_user_ends_only_its_own_sessions(node, users, services):
    sessions = [log_in(user.grant("viewer")) for user in users[:2]]
    sessions.append(Session(node.ctl("ui", "--print").stdout))

    def statuses():
        return [session.request(f"/usage/{services['shop']}")[0] for session in sessions]

    users[0].output("ui", "--end")
    assert [403, 200, 200] == statuses()
    node.ctl("ui", "--end")
    assert [403, 403, 403] == statuses()
