"""A shop that keeps its orders in PostgreSQL."""

import contextlib

import flask
import psycopg2

VERSION = 1

app = flask.Flask(__name__)


def query(statement: str, *values: object) -> list[object]:
    """Run a statement in its own transaction, and return the first column of its result."""
    # The connection's settings come from PGHOST, PGPASSWORD and the other PG variables.
    with contextlib.closing(psycopg2.connect("")) as db, db, db.cursor() as cursor:
        cursor.execute(statement, values)
        return [row[0] for row in cursor]


@app.get("/up")
def up() -> str:
    query("SELECT 1")
    return "OK\n"


@app.get("/")
def status() -> dict[str, object]:
    (schema,) = query("SELECT version_num FROM alembic_version")
    orders = query("SELECT item FROM orders ORDER BY id")
    return {"orders": orders, "schema": schema, "version": VERSION}


@app.post("/orders")
def create_order() -> dict[str, object]:
    item = flask.request.form["item"]
    (order,) = query("INSERT INTO orders (item) VALUES (%s) RETURNING id", item)
    return {"order": order}
