"""The locale variables that a host process gets."""

import pytest

from tests.support.objects import builders
from workers.agent.executors.supervisor import program, system_locale
from workers.agent.executors.supervisor.account import Account
from workers.agent.executors.supervisor.lookup import TaskContext

GERMAN = {"LANG": "de_DE.UTF-8", "LC_TIME": "en_GB.UTF-8"}


@pytest.mark.parametrize(
    ("text", "environment", "expected"),
    [
        ('# set up\r\nLANG="de_DE.UTF-8"\r\nLC_TIME=en_GB.UTF-8\nA=1', {"LC_ALL": "xx"}, GERMAN),
        ("LANG=C", {"LC_CTYPE": "C.UTF-8"}, {"LC_CTYPE": "C.UTF-8"}),
        ("\0", GERMAN | {"TOKEN": "secret", "LANGUAGE": ""}, GERMAN),
        ("", GERMAN | {"LC_ALL": "C.UTF-8"}, {"LANG": "C.UTF-8"}),
    ],
)
def test_locale_file_takes_precedence_over_the_node(tmp_path, text, environment, expected):
    (tmp_path / "locale").write_text(text)
    assert system_locale.read([tmp_path / "missing", tmp_path / "locale"], environment) == expected


@pytest.mark.parametrize(
    ("own", "expected"),
    [
        ([], GERMAN),
        (["LC_TIME=C"], GERMAN | {"LC_TIME": "C"}),
        (["LANG=C"], {"LANG": "C"}),
        (["LANG"], {}),
    ],
)
def test_service_can_replace_the_locale(own, expected):
    task = builders.task()
    task.spec.container.env.extend(own)
    context = TaskContext(Account(0, 0, (), name="root", home="/"), locale=GERMAN)
    variables = program.environment(task, task.spec.container, context)
    assert {name: variables[name] for name in GERMAN if name in variables} == expected
