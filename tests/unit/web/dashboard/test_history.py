"""The rows of a stack's history."""

from swarmd.api import times
from swarmd.api.protos.revisions_pb2 import ListStackRevisionsResponse, RevisionNote, StackRevision
from workers.web.dashboard.history import list_rows


def revision(number, *changed, cause=RevisionNote.UPDATE, client="", **fields):
    note = RevisionNote(cause=cause, time=times.timestamp(10 * number), origin={"client": client})
    return StackRevision(number=number, note=note, changes=dict.fromkeys(changed, "env"), **fields)


def deployment(key, finished, state, command="deploy"):
    fields = {"author": "", "commit": "", "active": False}
    return {"id": key, "finished": finished, "state": state, "command": command, **fields}


def rows(*revisions, deployments=(), problems=None):
    response = ListStackRevisionsResponse(revisions=revisions, problems=problems)
    return list_rows("shop", response, deployments)[::-1]


def test_rollback_marks_the_revision_whose_change_it_undoes():
    listed = rows(
        revision(1, "web", "db"),
        revision(2, "web"),
        revision(3, "db", "cache"),
        revision(4, "web", cause=RevisionNote.ROLLBACK),
        revision(5, "db", cause=RevisionNote.ROLLBACK),
    )
    expected = ["", "rolled back by revision 4", "partly rolled back by revision 5", "", ""]
    assert expected == [row["undone"] for row in listed]


def test_commit_is_marked_if_some_services_have_another():
    commit = {"id": "a" * 40, "subject": "Add a page"}
    mixed = revision(1, commit=commit, other_commits=[{"services": ["web"]}])
    assert ["aaaaaaa (partly) Add a page"] == [row["commit"] for row in rows(mixed)]


def test_failed_lost_and_current_revisions_are_not_offered():
    failed = revision(3, "web", outcome=StackRevision.FAILED)
    listed = rows(revision(1), revision(2), failed, revision(4), problems={1: "no upload"})
    assert [False, True, False, False] == [row["restorable"] for row in listed]


def test_deployment_without_a_revision_has_a_row_and_an_undone_one_is_no_success():
    undo = {"cause": RevisionNote.STACK_ROLLBACK, "outcome": StackRevision.SUCCEEDED}
    listed = rows(
        revision(1, "web", outcome=StackRevision.SUCCEEDED),
        revision(2, "web", client="b", outcome=StackRevision.FAILED),
        revision(3, "web", client="b", **undo),
        deployments=[deployment("a", 15, "succeeded", "stop"), deployment("b", 31, "rolled back")],
    )
    assert [1, None, 2, 3] == [row.get("number") for row in listed]
    assert [None, "a", "b", None] == [
        row["deployment"] and row["deployment"]["id"] for row in listed
    ]
    assert ("succeeded", "rolled back") == (listed[-1]["outcome"], listed[-1]["result"])
