"""A web server on $PORT that rejects unknown hosts as Django does, until `any-host` exists."""

import os
from pathlib import Path
from wsgiref.simple_server import make_server


def app(request, respond):
    is_known = request["HTTP_HOST"] == "shop.example" or Path("any-host").exists()
    respond("200 OK" if is_known else "400 Bad Request", [])
    return []


if __name__ == "__main__":
    make_server("127.0.0.1", int(os.environ["PORT"]), app).serve_forever()
