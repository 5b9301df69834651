"""Files of other process managers get advice, and Compose files that quote them stay valid."""

import pytest

from swarmd.ctl.compose.other_formats import read_compose
from swarmd.errors import InvalidArgumentError


@pytest.mark.parametrize(
    ("name", "text", "advice"),
    [
        ("Procfile.dev", "web: gunicorn app:app\nworker: rq worker", "is a Procfile"),
        ("apps.js", "// production\nmodule.exports = {\n  apps: [{name: 'a'}]\n}", "is a PM2 file"),
        ("process.json", '{\n  "apps": [{"script": "a.js"}]}', "is a PM2 file"),
        ("process.yml", "apps:\n  - script: a.js", "is a PM2 file"),
        ("standard input", "# web\n[Unit]\nDescription=a\n[Service]", "is a systemd unit"),
        ("standard input", "[program:a]\ncommand=a", "deploy a supervisord.conf alone"),
    ],
)
def test_other_format_is_named(name, text, advice):
    with pytest.raises(InvalidArgumentError, match=advice):
        read_compose(name, text.encode())


def test_override_may_quote_other_formats():
    text = "configs:\n  a:\n    content: |\n      [Service]\n      module.exports = 1"
    assert read_compose("compose.override.yml", text.encode()).value.keys() == {"configs"}
