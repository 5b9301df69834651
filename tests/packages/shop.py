"""Later releases of the web application in docs/examples/web-app."""

import re
from pathlib import Path

GATE = "/srv/finish-migration"
"""Migration 3 waits, inside its transaction, until this file exists on its host."""
IS_AT_GATE = f"pgrep -f 'unti[l] .*{GATE}'"
_MIGRATIONS = {
    2: 'op.execute("ALTER TABLE orders ADD note text")',
    3: f"""os.system("until [ -e {GATE} ]; do sleep 0.1; done")
    op.execute("ALTER TABLE orders ADD price integer")""",
}


def write_release(project: Path, release: int, *, is_broken: bool = False) -> None:
    """Change the version of a copy of the example, and add the release's migration."""
    code = project / "app/shop.py"
    version = "broken" if is_broken else release
    code.write_text(re.sub("VERSION = .*", f"VERSION = {version}", code.read_text()))
    (project / f"app/migrations/versions/r{release}.py").write_text(
        f"import os\nfrom alembic import op\nrevision = '{release}'\n"
        f"down_revision = '{release - 1}'\ndef upgrade():\n    {_MIGRATIONS[release]}\n"
    )
