"""A web application on PostgreSQL, with Alembic migrations."""

from pathlib import Path

GATE = "/srv/finish-migration"
"""Migration 3 waits, inside its transaction, until this file exists on its host."""
IS_AT_GATE = f"pgrep -f 'unti[l] .*{GATE}'"
_ENV = """
import sqlalchemy
from alembic import context

with sqlalchemy.create_engine("postgresql://").begin() as connection:
    context.configure(connection=connection)
    context.run_migrations()
"""
_MIGRATIONS = (
    'op.execute("CREATE TABLE orders (id integer PRIMARY KEY)")',
    'op.execute("ALTER TABLE orders ADD note text")',
    f"""os.system("until [ -e {GATE} ]; do sleep 0.1; done")
    op.execute("ALTER TABLE orders ADD price integer")""",
)
_APP = """
import contextlib, json, psycopg2

def app(environ, start_response):
    with contextlib.closing(psycopg2.connect("")) as db, db, db.cursor() as cursor:
        if environ["REQUEST_METHOD"] == "POST":
            cursor.execute("INSERT INTO orders (id) VALUES (%s)", [environ["QUERY_STRING"]])
        cursor.execute("SELECT version_num, ARRAY(SELECT id FROM orders) FROM alembic_version")
        schema, rows = cursor.fetchone()
    start_response("200 OK", [])
    return [json.dumps({"release": RELEASE, "schema": int(schema), "rows": rows}).encode()]
"""


def write_release(directory: Path, release: int, *, is_broken: bool = False) -> None:
    """Write the application, with one migration for each release."""
    (directory / "db/versions").mkdir(parents=True, exist_ok=True)
    (directory / "alembic.ini").write_text("[alembic]\nscript_location = db\n")
    (directory / "db/env.py").write_text(_ENV)
    (directory / "shop.py").write_text(f"RELEASE = {'broken' if is_broken else release}{_APP}")
    for number, body in enumerate(_MIGRATIONS[:release], 1):
        previous = str(number - 1) if number > 1 else None
        (directory / f"db/versions/r{number}.py").write_text(
            f"import os\nfrom alembic import op\nrevision = '{number}'\n"
            f"down_revision = {previous!r}\ndef upgrade():\n    {body}\n"
        )
