"""The dashboard's dialogs, previews and outcomes beside the commands, in a real Chromium."""

import json
from collections.abc import Iterator

import pytest

from swarmd import api
from tests.integration.deployments.stacks import QUICK, ctl
from tests.support.nodes.cluster import RealNode
from tests.support.servers.browser import Browser, browser, skip_reason
from tests.support.servers.dashboard import (
    card,
    close_dialog,
    confirm,
    create,
    enable_dashboard,
    looks_stale,
    open_dashboard,
    open_panel,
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
    with RealNode("--engine-addr=supervisor://") as node:
        enable_dashboard(node)
        node.run()
        yield node


@pytest.fixture(scope="module")
def window() -> Iterator[Browser]:
    with browser(size=(320, 640)) as window:
        yield window


@pytest.fixture
def page(node, window):
    open_dashboard(window, node)
    yield window
    for service in node.call("ListServices", api.ListServicesRequest()).services:
        node.remove_service(service.id, settle=False)
    window.wait("!document.querySelector('.stack')")


def deploy(node, directory, stack, **versions):
    policy = {"update_config": QUICK, "rollback_config": QUICK}
    services = {
        name: {"image": "host", "command": ["sleep", str(1000 + version)], "deploy": policy}
        for name, version in versions.items()
    }
    (directory / "stack.json").write_text(json.dumps({"services": services}))
    ctl(node, f"stack deploy -c {directory}/stack.json {stack}")


def open_history(page, stack, latest):
    wait_text(page, card(stack), ".latest", latest)
    page.run(f"{card(stack)}.querySelector('.history').open = true")
    return texts(page, ".history li")


def test_scale_offers_the_current_count(node, page):
    create(node, "web", "exec sleep 1000", "--update-monitor=100ms")
    open_panel(page, "web")
    press_button(page, "Scale")
    page.press("3")
    confirm(page)
    wait_text(page, row("web"), ".running", "3/3")
    before = ctl(node, "service ps -q web").stdout
    press_button(page, "Scale")
    assert "swarmctl service scale web=3" == page.text("#command")
    page.press("Enter")
    page.wait("!document.querySelector('#action-dialog').open")
    assert before == ctl(node, "service ps -q web").stdout

    press_button(page, "Scale")
    ctl(node, "service scale --detach web=4")
    page.press("Enter")
    wait_text(page, "document", "#action-error", "has changed to 4 in the meantime")


@pytest.mark.parametrize("waits", [True, False], ids=["dialog is open", "dialog was closed"])
def test_failed_restart_shows_the_error_of_the_command(node, page, tmp_path, waits):
    script = tmp_path / "app.sh"
    script.write_text("exec sleep 1000")
    ctl(node, f"service create --name=app --update-monitor=1s host sh {script}")
    open_panel(page, "app")
    script.unlink()
    press_button(page, "Restart")
    page.run(f"(document.querySelector('#confirm').click(), {json.dumps(waits)} || cancel.click())")
    error = wait_text(page, "document", "#action-error", "app.sh")
    assert page.run("document.querySelector('#action-dialog').open")
    expected = " ".join(ctl(node, "restart app", 1).stderr.split())
    for text in (
        "app: failed to restart: app.1 exited with 2",
        f"| sh: 0: cannot open {script}: No such file",
    ):
        assert (True, True) == (text in error, text in expected), (error, expected)


def test_history_shows_the_rollback_of_one_service(node, page, tmp_path):
    deploy(node, tmp_path, "one", web=1, db=1)
    deploy(node, tmp_path, "one", web=2, db=1)
    open_panel(page, "one_web")
    press_button(page, "Roll back")
    assert "Roll back one_web to its own revision 1?" == page.text("#question")
    confirm(page)
    wait_text(page, "document", "#details-journal", "^[\\d:]+ .*rolled back: revision 3")
    page.click("#close")
    shown = open_history(page, "one", "^Revision 3: rollback, .* by .+ .dashboard.")
    listed = ctl(node, "stack history --format={{.Revision}}:{{.Action}} one").stdout.splitlines()
    for text, fields in zip(reversed(shown), listed, strict=True):
        assert text.startswith(f"Revision {fields.replace(':', ': ')}")
    assert "current" in shown[0]
    assert "rolled back by revision 3" in shown[1]
    assert ["Roll back", "Restore anyway", "Roll back to this"] == texts(page, ".history button")
    press_button(page, "Roll back", ".history")
    assert "Nothing to change: one already matches revision 1" == page.text("#action-error")
    assert not overflows(page)


def test_preview_compares_the_revision_with_the_current_state(node, page, tmp_path):
    deploy(node, tmp_path, "two", web=1)
    ctl(node, "restart two")
    deploy(node, tmp_path, "two", web=2, cache=1)
    ctl(node, "restart two_web")
    open_history(page, "two", "^Revision 2: .* succeeded$")
    press_button(page, "Roll back", ".history")
    assert "Roll back two to revision 1?" == page.text("#question")
    assert "swarmd rollback two" == page.text("#command")
    *services, change = page.text("#changes").splitlines()
    assert ["two_cache: removed", "two_web:"] == services
    assert change.index("1002") < change.index("1001")
    assert 2 == len(ctl(node, "stack history --format={{.Revision}} two").stdout.split())
    confirm(page)
    open_history(page, "two", "^Revision 3: stack rollback to 1, .* succeeded$")
    press_button(page, "Roll back to this", ".history")
    assert "Nothing to change: two already matches revision 1" == page.text("#action-error")
    assert page.run("document.querySelector('#confirm').disabled")
    close_dialog(page)
    press_button(page, "Restore anyway", ".history")
    assert page.text("#changes").startswith("This revision was rolled back by revision 3.")


@pytest.mark.parametrize("command", ["restart solo", "service scale solo=2", "stop solo"])
def test_program_with_one_release_cannot_be_rolled_back(node, page, command):
    ctl(node, "service create --name=solo --update-monitor=100ms host sleep 1000")
    ctl(node, command)
    ctl(node, "start solo")
    open_panel(page, "solo")
    press_button(page, "Roll back")
    error = page.text("#action-error")
    assert error
    assert error in " ".join(ctl(node, "rollback solo", 1).stderr.split())
    assert ("", True) == (page.text("#changes"), page.run("document.forms[0].confirm.disabled"))


def test_job_runs_now_and_reports_its_failure(node, page, tmp_path):
    flags = ("--mode=replicated-job", "--restart-condition=none", "--schedule=0 0 29 2 *")
    create(node, "report", f"cat {tmp_path}/input", *flags)
    (tmp_path / "input").write_text("total 7\n")
    open_panel(page, "report")
    assert ["Run now", "Roll back", "Stop"] == texts(page, "#actions button")
    press_button(page, "Run now")
    assert "Run report now?" == page.text("#question")
    confirm(page)
    wait_text(page, "document", "#logs", r"^[\d:.]+ report \| total 7")
    (tmp_path / "input").unlink()
    press_button(page, "Run now")
    page.click("#confirm")
    wait_text(page, "document", "#action-error", "No such file")


def test_dialog_says_that_a_job_is_already_running(node, page):
    create(node, "billing", "exec sleep 1000", "--mode=replicated-job")
    open_panel(page, "billing")
    wait_text(page, "document", "#summary", "Running 1 of 1")
    press_button(page, "Run now")
    assert "billing is already running. Run it once more?" == page.text("#question")


def test_action_is_sent_if_streams_have_all_connections(node, page):
    create(node, "busy", "echo started; exec sleep 1000")
    open_panel(page, "busy")
    wait_text(page, "document", "#logs", "started")
    streams = "Promise.all([1, 2, 3, 4].map(number => session.request(`/live?${number}`)))"
    page.run(f"import('/session.js').then(async session => void (window.others = await {streams}))")
    press_button(page, "Stop")
    confirm(page)
    wait_text(page, row("busy"), ".state", "^stopped$")


def test_focus_stays_on_the_buttons_and_a_removed_program_has_none(node, page):
    create(node, "bot", "exec sleep 1000", "--update-monitor=100ms")
    open_panel(page, "bot")
    for label, following in (("Stop", "Start"), ("Start", "Scale")):
        press_button(page, label)
        confirm(page)
        page.wait(f"document.activeElement.textContent === '{following}'")
    press_button(page, "Stop")
    close_dialog(page)
    page.wait("document.activeElement.textContent === 'Stop'")
    ctl(node, "rm bot")
    wait_text(page, "document", "#details-error", "^bot has been removed")
    assert [] == texts(page, "#actions button")
    assert looks_stale(page, "#summary")


def test_labels_stay_whole_and_a_search_keeps_the_count(node, page, tmp_path):
    deploy(node, tmp_path, "three", web=1, db=1)
    wait_text(page, row("three_web"), ".memory", "MiB$")
    heights = "[...document.querySelectorAll('.service td:not(.state, .note, .none)')]"
    assert 1 == len(set(page.run(f"{heights}.map(cell => cell.offsetHeight)")))
    assert not overflows(page)
    for key in "/web":
        page.press(key)
    assert 1 == len(texts(page, ".service"))
    assert ["2 programs"] == texts(page, ".stack .count")
