"""A WSGI application for gunicorn's default worker."""

import time


def app(environ, start_response):
    time.sleep(float(environ["QUERY_STRING"]))
    start_response("200 OK", [])
    return [b"done"]
