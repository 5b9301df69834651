"""The encoding of a node's problems in its description."""

from random import Random

from swarmd import api
from swarmd.rules.scheduling import node_problems
from swarmd.rules.scheduling.node_problems import ProblemKind


def test_problems_round_trip():
    problems = {ProblemKind.STORAGE: "tasks.db: disk is full", ProblemKind.STATE: "é: set aside"}
    node = api.Node()
    node_problems.describe(node.description, problems)
    assert problems == node_problems.of(node)


def test_arbitrary_reports_are_bounded_and_printable():
    rng = Random(1)
    names = [*ProblemKind, "future", ""]
    for _ in range(200):
        node = api.Node()
        kinds = rng.choices(names, k=rng.randrange(12))
        for kind in kinds:
            text = "".join(rng.choices("a: \n\x1b\x00\u202e\u2028é", k=rng.choice((0, 9, 900))))
            node.description.engine.plugins.add(type=node_problems.PLUGIN, name=f"{kind}:{text}")
        problems = node_problems.of(node)
        assert [kind for kind in ProblemKind if kind in kinds] == list(problems)
        for message in problems.values():
            assert message.isprintable()
            assert 0 < len(message) <= node_problems.MAX_MESSAGE_LENGTH


def test_undecodable_path_can_be_reported():
    description = api.NodeDescription()
    message = node_problems.clean("cannot write /srv/\udcff/tasks.db")
    node_problems.describe(description, {ProblemKind.STORAGE: message})
    assert "storage: cannot write /srv/ /tasks.db" == description.engine.plugins[0].name
