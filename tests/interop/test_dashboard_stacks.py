"""Programs, stacks, deployments and schedules in the dashboard, in a real Chromium."""

import json
import re
from collections.abc import Iterator

import pytest

from swarmd import api
from swarmd.rules.display.words import brief_error
from swarmd.rules.labels import STACK
from tests.integration.deployments.stacks import ctl, write_release
from tests.support.checkouts import commit_all
from tests.support.nodes.cluster import RealNode
from tests.support.objects import builders
from tests.support.servers.browser import Browser, browser, skip_reason
from tests.support.servers.dashboard import (
    card,
    confirm,
    create,
    enable_dashboard,
    open_dashboard,
    overflows,
    press_button,
    row,
    texts,
    wait_text,
)

pytestmark = [
    pytest.mark.interop,
    pytest.mark.skipif(bool(skip_reason()), reason=skip_reason()),
    pytest.mark.timeout(240),
]


@pytest.fixture(scope="module")
def node() -> Iterator[RealNode]:
    with RealNode("--engine-addr=supervisor://", "--hostname=server") as node:
        enable_dashboard(node)
        node.run()
        yield node


@pytest.fixture(scope="module")
def page(node: RealNode) -> Iterator[Browser]:
    with browser() as window:
        open_dashboard(window, node)
        yield window


@pytest.fixture(autouse=True)
def remove_services(node, page):
    yield
    for service in node.call("ListServices", api.ListServicesRequest()).services:
        node.remove_service(service.id, settle=False)
    page.wait("!document.querySelector('.stack')")


def test_one_server_lists_programs_without_cluster_terms(node, page, tmp_path):
    script = f"mkdir {tmp_path}/started && exit 3; exec sleep 1000"
    create(node, "web", script, "--restart-delay=10ms")
    expected = {
        ".state": "^running$",
        ".running": "^1/1$",
        ".restarts": "^1$",
        ".uptime": r"^\d+ (s|min)$",
        ".cpu": r"^[\d.]+%$",
        ".memory": r"^[\d.]+ MiB$",
    }
    for selector, pattern in expected.items():
        wait_text(page, row("web"), selector, pattern)
    wait_text(page, "document", "#totals", "^server · 1 program$")
    text = page.text().replace(str(tmp_path), "")
    assert not re.findall("cluster|node|manager|leader|task|replica|service", text, re.IGNORECASE)


def test_running_deployment_shows_progress_and_then_joins_the_history(node, page, tmp_path):
    ctl(node, f"{write_release(tmp_path, 1)} shop")
    create(node, "alone", "exec sleep 1000")
    wait_text(page, card("shop"), ".latest", "^Revision 1: create, .* succeeded$")
    wait_text(page, card("No stack"), ".service", "^alone")
    assert ["shop", "No stack"] == texts(page, ".stack h3")
    wait_text(page, row("shop_migrate"), ".state", "^complete$")

    migration = "until [ -e go ]; do sleep 0.1; done; echo '<b>no</b>' >&2; exit 3"
    ctl(node, f"{write_release(tmp_path, 2, migration)} --detach shop")
    progress = "^running deploy started .* by .*shop_migrate 0 of 1 complete"
    wait_text(page, card("shop"), ".active", progress)
    wait_text(page, card("shop"), ".active", "shop_web waiting for an earlier step")
    page.run(f"{card('shop')}.querySelector('summary').click()")
    press_button(page, "Roll back", ".history")
    assert "to end and undo it, run `swarmd rollback shop`" in page.text("#action-error")
    page.click("#cancel")
    (tmp_path / "go").touch()
    wait_text(page, card("shop"), ".latest", "failed$")
    assert "" == page.text(".active")
    listed = ctl(node, "deployment ls --format=json shop").stdout.splitlines()
    history = texts(page, ".history li")
    for shown, fields in zip(reversed(history), map(json.loads, listed), strict=True):
        assert all(fields[name] in shown for name in ("State", "Author"))
        assert brief_error(fields["Cause"]) in shown
    assert "<b>no</b>" in page.text(".history")
    assert not page.run("document.querySelector('.history b')"), "errors must be escaped"
    wait_text(page, row("shop_migrate"), ".state", "^failed$")


def test_rollback_buttons_name_their_target_and_skip_a_failed_release(node, page, tmp_path):
    for version in (1, 2):
        ctl(node, f"{write_release(tmp_path, version)} shop")
    ctl(node, f"{write_release(tmp_path, 3, 'exit 3')} --rollback-on-failure shop", 1)
    wait_text(page, card("shop"), ".latest", "rolled back$")
    page.run(f"{row('shop_web')}.querySelector('button').click()")
    wait_text(page, "document", "#actions", "Roll back")
    page.run("[...document.querySelectorAll('#actions button')].at(-2).click()")
    wait_text(page, "document", "#action-error", "nothing to undo")
    assert page.run("document.querySelector('#confirm').disabled")
    page.run("document.querySelector('#action-dialog').close()")

    page.click("#close")
    page.run(f"{card('shop')}.querySelector('summary').click()")
    press_button(page, "Roll back to this", ".history", index=-1)
    wait_text(
        page, "document", "#action-form", r"^Roll back shop to revision 1\? .*shop_web: ~ env V"
    )
    confirm(page)
    wait_text(page, card("shop"), ".latest", r"\(?dashboard.* succeeded$")
    assert "rollback to 1" in ctl(node, "stack history shop").stdout


def test_release_shows_its_commit_as_text(node, page, tmp_path):
    command = f"{write_release(tmp_path, 1)} shop"
    commit_id = commit_all(tmp_path, "Add <b>bold</b> text")
    ctl(node, command)
    expected = f"{commit_id[:7]} Add <b>bold</b> text"
    wait_text(page, card("shop"), ".latest", "succeeded$")
    page.run(f"{card('shop')}.querySelector('summary').click()")
    wait_text(page, card("shop"), ".history li", f"commit {expected}")
    page.run(f"{row('shop_web')}.querySelector('button').click()")
    wait_text(page, "document", "#summary", rf"Commit\s*{expected}")
    assert not page.run("document.querySelector('.history b, #summary b')")


def test_scheduled_job_shows_its_last_and_next_run(node, page, tmp_path):
    flags = ("--mode=replicated-job", "--restart-condition=none", "--schedule=0 0 29 2 *")
    create(
        node,
        "report",
        f"cd {tmp_path} && test -e ok && until [ -e go ]; do sleep 0.1; done",
        *flags,
    )
    wait_text(page, row("report"), ".note", "^Last run: none yet · Next run: ")
    wait_text(page, row("report"), ".state", "^scheduled$")
    listed = ctl(node, "service ls --format={{.NextRun}}").stdout.strip()
    assert listed[-5:] == page.text(".note")[-5:]

    ctl(node, "service run report", 1)
    wait_text(page, row("report"), ".note", r"^Last run: [\d:]+ \(run \d failed after .*Next run")
    wait_text(page, row("report"), ".state", "^failed$")
    wait_text(
        page,
        "document",
        "#problems",
        r"^report has failed: run \d failed .* swarmd explain report",
    )

    (tmp_path / "ok").touch()
    ctl(node, "service run --detach report")
    wait_text(page, "document", "#problems", r"^report has failed: .* run \d is active")
    (tmp_path / "go").touch()
    wait_text(page, row("report"), ".note", r"\(run \d completed after ")
    wait_text(page, "document", "#problems", "^No problems detected")
    ctl(node, "service stop report")
    wait_text(page, row("report"), ".note", "Next run: paused$")


def test_200_services_can_be_searched_and_fit_a_narrow_window(node, page):
    for index in range(200):
        stack = f"stack{index % 20}" if index else "<i>" + "x" * 100
        service = builders.service(f"s{index}-{'y' * 50}", replicas=0, labels={STACK: stack})
        node.call("CreateService", api.CreateServiceRequest(spec=service.spec))
    create(node, "broken", "exit 3", f"--label={STACK}=zoo", "--restart-condition=none")
    wait_text(page, "document", ".stack", "^zoo .* broken .* failed")
    assert 201 == page.run("document.querySelectorAll('.service').length")
    assert not overflows(page)
    with browser(size=(390, 800)) as phone:
        open_dashboard(phone, node)
        assert not overflows(phone)
        assert not phone.run("document.querySelector('h3 i')"), "names must be escaped"
        for key in "/stack17":
            phone.press(key)
        assert ["stack17"] == texts(phone, ".stack h3")
        assert 10 == phone.run("document.querySelectorAll('.service').length")
