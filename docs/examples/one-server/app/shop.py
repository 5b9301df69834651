"""A shop that takes orders over HTTP and ships them in the background."""

import os
import time

import flask
import redis
import rq

VERSION = 1
# `rq worker --config shop` reads these too.
REDIS_HOST = os.environ.get("REDIS_HOST", "localhost")
REDIS_PASSWORD = os.environ.get("REDIS_PASSWORD")

app = flask.Flask(__name__)
db = redis.Redis(host=REDIS_HOST, password=REDIS_PASSWORD)
queue = rq.Queue(connection=db)


@app.get("/up")
def up() -> str:
    return "OK\n"


@app.get("/")
def status() -> dict[str, object]:
    return {"greeting": os.environ["GREETING"], "shipped": db.scard("shipped"), "version": VERSION}


@app.post("/orders")
def create_order() -> dict[str, object]:
    order = db.incr("last-order")
    queue.enqueue(ship, order)
    return {"order": order}


def ship(order: int) -> None:
    time.sleep(2)  # stands for slow work
    db.sadd("shipped", order)
    print(f"shipped order {order}")


@app.cli.command()
def report() -> None:
    print(f"orders: {db.scard('shipped')} shipped, {len(queue)} waiting")
