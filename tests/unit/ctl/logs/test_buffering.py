"""The hint for a Python program whose log is empty."""

import pytest

from swarmd import api
from swarmd.ctl.logs import buffering


@pytest.mark.parametrize(
    ("container", "has_output", "is_hinted"),
    [
        ({"args": ["python3", "bot.py"]}, False, True),
        ({"args": ["python3", "bot.py"]}, True, False),
        ({"args": ["python3", "-u", "bot.py"]}, False, False),
        ({"args": ["python3", "bot.py"], "env": ["PYTHONUNBUFFERED=1"]}, False, False),
        ({"args": ["node", "bot.js"]}, False, False),
    ],
)
async def test_only_a_silent_buffered_python_program_gets_the_hint(
    monkeypatch, capsys, container, has_output, is_hinted
):
    async def list_all(*_):
        spec = {"annotations": {"name": "bot"}, "task": {"container": container}}
        return [api.Service(id="id", spec=spec)]

    async def has_lines(*_):
        return has_output

    monkeypatch.setattr(buffering, "list_all", list_all)
    monkeypatch.setattr(buffering, "has_lines", has_lines)
    assert await buffering.suggest_unbuffered(None, ["id"]) == is_hinted
    assert ("no output from bot" in capsys.readouterr().err) == is_hinted
