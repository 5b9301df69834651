"""The agent's record of its problems."""

from swarmd.rules.scheduling.node_problems import ProblemKind
from workers.agent.common.problems import Problems


def test_problem_lasts_until_every_source_clears_it():
    problems = Problems()
    problems.set(ProblemKind.STORAGE, "cannot write tasks.db", source="database")
    problems.set(ProblemKind.STORAGE, "cannot write task files", source="files")
    assert {ProblemKind.STORAGE: "cannot write tasks.db"} == problems.current
    problems.set(ProblemKind.STORAGE, "", source="database")
    assert {ProblemKind.STORAGE: "cannot write task files"} == problems.current
    problems.set(ProblemKind.STORAGE, "", source="files")
    assert {} == problems.current


def test_only_changes_set_the_event():
    problems = Problems()
    problems.set(ProblemKind.STATE, "tasks.db was damaged")
    changed = problems.changes.next
    problems.set(ProblemKind.STATE, "tasks.db was damaged")
    problems.set(ProblemKind.STORAGE, "")
    assert not changed.is_set()
    problems.set(ProblemKind.STATE, "")
    assert changed.is_set()
