"""A web page that counts its visits in Redis."""

from pathlib import Path

import flask
import redis

VERSION = 1

app = flask.Flask(__name__)
db = redis.Redis("redis", password=Path("/run/secrets/redis-password").read_text().strip())


@app.get("/up")
def up() -> str:
    return "OK\n"


@app.get("/")
def visit() -> dict[str, object]:
    return {"version": VERSION, "visits": db.incr("visits")}
