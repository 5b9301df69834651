"""How requests reach the replicas, and how their responses return."""

import contextlib
import http.client
import json
import os
import re
import shutil
import signal
import socket
import ssl
import subprocess
import sys
import tempfile
import threading
import uuid
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import psutil
import pytest

from tests.integration.https.sites import include, nginx_directory, nginx_master, send, single_node
from tests.support.apps.system_python import PYTHON, require_modules
from tests.support.manual.doc_page import DocPage
from tests.support.network.networks import lan
from tests.support.nodes.cluster import wait
from workers.agent.networks.proxy import files

URL = "https://shop.internal"
GUIDE = DocPage("features/https.md")
APPLICATION = r"""
import http.server, json, os, sys, threading
class Handler(http.server.BaseHTTPRequestHandler):
    protocol_version, disable_nagle_algorithm = "HTTP/1.1", True
    requests = 0
    def do_GET(self):
        self.requests += 1
        self.close_connection = False
        action, _, value = self.path.partition("?")
        if action == "/abort":
            with open(value, "a") as file:
                print(self.command, file=file)
            self.close_connection = True
            return
        if action == "/deafen":
            server.shutdown()
            server.socket.close()
        size = len(self.rfile.read(int(self.headers.get("Content-Length", 0))))
        self.send_response(502 if action == "/502" else 200)
        self.send_header("Content-Type", value if action == "/stream" else "application/json")
        if action == "/long":
            self.send_header("X-Long", "x" * int(value))
        if action == "/cookie":
            self.send_header("Set-Cookie", "a=b; Path=/")
        if action == "/header":
            self.send_header(*value.split("="))
        if action in ("/stream", "/header"):
            self.end_headers()
            self.wfile.write(b"data: first\n\n")
            self.rfile.read()
            return
        reply = dict(pid=os.getpid(), requests=self.requests, path=self.path, size=size)
        reply["headers"] = [f"{name.lower()}: {value}" for name, value in self.headers.items()]
        body = json.dumps(reply | {"name": sys.argv[1], **self.headers}).encode().ljust(2000)
        self.send_header("Content-Length", len(body))
        self.end_headers()
        self.wfile.write(body)
    do_POST = do_DELETE = do_PUT = do_GET
server = http.server.ThreadingHTTPServer(("", int(os.environ["PORT"])), Handler)
server.serve_forever(0.05)
threading.Event().wait()
"""
FAULTY = r"""
import os, socket, socketserver, struct, sys
OK = b"HTTP/1.1 200 OK\r\n"
CHUNKED = b"Transfer-Encoding: chunked\r\n\r\n"
RESPONSES = {
    "invalid-chunk": OK + CHUNKED + b"hello\r\n",
    "invalid-second-chunk": OK + CHUNKED + b"1\r\na\r\nhello\r\n",
    "invalid-error": b"HTTP/1.1 502 Bad Gateway\r\n" + CHUNKED + b"hello\r\n",
    "invalid-gzip": OK + b"Content-Encoding: gzip\r\nContent-Length: 5\r\n\r\nhello",
    "invalid-header": OK + b"A\0: b\r\n\r\n",
    "long-header": OK + b"A: " + b"b" * 100_000 + b"\r\n\r\n",
    "partial-status": OK[:10],
    "partial-header": OK + b"A: b",
    "partial-body": OK + b"Content-Length: 9\r\n\r\nab",
    "close": b"",
    "reset": b"",
    "timeout": b"",
    "ok": OK + CHUNKED + b"2\r\nok\r\n0\r\n\r\n",
}
class Handler(socketserver.StreamRequestHandler):
    def handle(self):
        path = self.rfile.readline().split()[1].decode()
        headers = dict(line.split(b": ") for line in iter(self.rfile.readline, b"\r\n"))
        with open(sys.argv[1], "a") as file:
            print(path, os.getpid(), file=file)
        _, fault, *rest = path.split("/")
        if "unread" not in rest:
            self.rfile.read(int(headers.get(b"Content-Length", 0)))
        self.wfile.write(RESPONSES[fault])
        if fault == "timeout":
            self.rfile.read()
        if fault == "reset":
            self.request.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
            self.rfile.close()
            self.request.close()
socketserver.ThreadingTCPServer.request_queue_size = 100
socketserver.ThreadingTCPServer(("", int(os.environ["PORT"])), Handler).serve_forever()
"""
DOWNLOAD = """
def app(environ, start_response):
    start_response("200 OK", [])
    return [bytes(1 << 20)] * 60 if environ["PATH_INFO"] == "/large" else [b"small"]
"""
FASTAPI = """
import fastapi
app = fastapi.FastAPI()
@app.api_route("/{divisor}", methods=["GET", "POST"])
def divide(divisor: int):
    return 1 / divisor
"""
WSGI = """
def app(environ, start_response):
    environ["wsgi.input"].read()
    start_response("200 OK", [("Content-Length", "2")])
    return [b"ok"]
"""
EARLY_HINTS = """
require("http").createServer((request, response) => {
  if (request.url == "/hints") response.writeEarlyHints({ link: "</a.css>; rel=preload" });
  response.end("page");
}).listen(process.env.PORT);
"""
GRPC_SERVER = """
import concurrent.futures, grpc, os
methods = {"Get": grpc.unary_unary_rpc_method_handler(lambda request, _: request.upper())}
handler = grpc.method_handlers_generic_handler("shop.Orders", methods)
server = grpc.server(concurrent.futures.ThreadPoolExecutor(), [handler])
server.add_insecure_port("0.0.0.0:" + os.environ["PORT"])
server.start()
server.wait_for_termination()
"""
GRPC_CLIENT = """
import grpc, sys
options = [("grpc.ssl_target_name_override", "rpc.internal"), ("grpc.enable_http_proxy", 0)]
credentials = grpc.ssl_channel_credentials(sys.argv[2].encode())
with grpc.secure_channel(sys.argv[1], credentials, options) as channel:
    print(channel.unary_unary("/shop.Orders/Get")(b"order", timeout=30).decode())
"""


def create(cluster, name, domains, *options, command=()):
    flags = (f"--name={name}", f"--domains={domains}", "--auto-port", "--update-monitor=1ms")
    command = command or (PYTHON, "-c", APPLICATION, name)
    cluster.ctl("service", "create", *flags, *options, "host", *command)


@pytest.fixture(scope="module")
def cluster():
    with lan() as net, single_node(net) as cluster:
        cluster.ctl("proxy", "enable")
        create(cluster, "shop", "shop.internal,other.internal", "--replicas=3")
        cluster.get("https://other.internal")
        yield cluster


def connect(cluster, url=URL):
    connection = http.client.HTTPConnection(url.removeprefix("https://"))
    connection.sock = cluster.client().connect(cluster.manager.host.address, url)
    return contextlib.closing(connection)


def fetch(connection, path="/", body=None):
    connection.request("POST" if body else "GET", path, body)
    return json.load(connection.getresponse())


def curl(cluster, *arguments):
    target = f"::{cluster.manager.host.address}:"
    options = ("-q", "-skNm30", "--noproxy", "*", "--connect-to", target)
    return cluster.outside.enter("curl", *options, *arguments)


def output(command):
    return subprocess.run(command, capture_output=True, text=True, check=False).stdout


def example(word):
    return next(block for block in GUIDE.blocks("Add nginx directives") if word in block)


def test_requests_are_spread_over_new_connections(cluster):
    with connect(cluster) as connection:
        replies = [fetch(connection) for _ in range(300)]
    shares = Counter(reply["pid"] for reply in replies)
    assert sorted(shares.values()) == pytest.approx([100] * 3, abs=5)
    assert {(reply["requests"], reply.get("Connection")) for reply in replies} == {(1, "close")}


def count_statuses(cluster, url, paths):
    """Request the paths from six clients at once, half of which use POST."""

    def visit(client, body):
        statuses = Counter()
        with client as connection:
            for path in paths:
                connection.request("POST" if body else "GET", path, body)
                with connection.getresponse() as response:
                    response.read()
                    statuses[path, response.status] += 1
        return statuses

    clients = [connect(cluster, url) for _ in range(6)]
    with ThreadPoolExecutor(6) as threads:
        return sum(threads.map(visit, clients, [None, b"order"] * 3), Counter())


def test_exception_in_fastapi_fails_no_other_request(cluster, tmp_path):
    """Uvicorn closes the connection some time after it has sent the 500."""
    require_modules("fastapi", "uvicorn")
    (tmp_path / "web.py").write_text(FASTAPI)
    command = ("sh", "-c", f"exec {PYTHON} -m uvicorn --host 0.0.0.0 --port $PORT web:app")
    create(cluster, "fastapi", "fastapi.internal", f"--workdir={tmp_path}", command=command)
    cluster.get("https://fastapi.internal/1")
    statuses = count_statuses(cluster, "https://fastapi.internal", (["/0"] + ["/1"] * 9) * 10)
    assert statuses == {("/0", 500): 60, ("/1", 200): 540}


@pytest.mark.parametrize("mode", ["http", "http-socket"])
def test_no_request_to_uwsgi_fails(cluster, tmp_path, mode):
    """uWSGI closes each connection without sending `Connection: close`."""
    if not shutil.which("uwsgi_python3"):
        pytest.skip("not installed: uwsgi-plugin-python3")
    (tmp_path / "web.py").write_text(WSGI)
    command = ("sh", "-c", f"exec uwsgi_python3 --plugin http --{mode} :$PORT -w web:app")
    create(cluster, mode, f"{mode}.internal", f"--workdir={tmp_path}", command=command)
    cluster.get(url := f"https://{mode}.internal")
    assert count_statuses(cluster, url, ["/"] * 100) == {("/", 200): 600}


def test_page_with_early_hints(cluster):
    if not (node := shutil.which("node")):
        pytest.skip("not installed: node")
    create(cluster, "hints", "hints.internal", command=(node, "-e", EARLY_HINTS))
    cluster.get("https://hints.internal")
    assert output(curl(cluster, "--http1.1", *["https://hints.internal/hints"] * 2)) == "page" * 2


@pytest.mark.parametrize(
    ("method", "size"), [("GET", 0), ("DELETE", 0), ("POST", 10), ("PUT", 20 << 20)]
)
def test_request_that_was_sent_is_not_repeated(cluster, tmp_path, method, size):
    with connect(cluster) as connection:
        for _ in range(3):
            fetch(connection)
        connection.request(method, f"/abort?{tmp_path}/seen", bytes(size))
        assert connection.getresponse().status == 502
    assert (tmp_path / "seen").read_text().split() == [method]


class Faulty:
    """A service that responds as the path asks, and records each request that it receives."""

    url = "https://faulty.internal"

    def __init__(self, cluster, log):
        self._client, self._address, self._log = cluster.client(), cluster.manager.host.address, log

    def send(self, path, body=None, headers=None):
        """Return the request's unique path, and whether it has succeeded."""
        path = f"{path}/{uuid.uuid4().hex}"
        try:
            response = self._client.request(self._address, self.url + path, body, headers or {})
        except (OSError, http.client.HTTPException):
            return path, False
        return path, response.status == 200

    def receivers(self, path):
        return list(map(int, re.findall(f"^{path} (.+)", self._log.read_text(), re.MULTILINE)))


@pytest.fixture(scope="module")
def faulty(cluster, tmp_path_factory):
    log = tmp_path_factory.mktemp("faulty") / "requests"
    rules = """
        location ~ /own/ { proxy_pass http://$swarmd_service; }
        location ~ /streamed/ { proxy_request_buffering off; proxy_pass http://$swarmd_service; }
        location /timeout { proxy_read_timeout 1s; proxy_pass http://$swarmd_service; }
    """
    include(cluster, log.with_name("site.conf"), rules, "faulty.internal")
    command = (PYTHON, "-c", FAULTY, str(log))
    create(cluster, "faulty", "faulty.internal", "--replicas=2", command=command)
    cluster.get(f"{Faulty.url}/ok")
    return Faulty(cluster, log)


@pytest.mark.parametrize(
    "fault",
    [
        *("invalid-chunk", "invalid-second-chunk", "invalid-error", "invalid-chunk/own"),
        *("invalid-header", "long-header", "partial-status", "partial-header", "partial-body"),
        *("close", "close/own", "close/streamed", "invalid-chunk/streamed", "reset", "timeout"),
    ],
)
def test_request_with_a_faulty_response_is_not_repeated(faulty, fault):
    upgrade = {"Connection": "upgrade", "Upgrade": "websocket"}
    bodies = [None, None, b"order", bytes(4 << 20), iter([b"or", b"der"])]
    with ThreadPoolExecutor(len(bodies)) as threads:
        results = threads.map(faulty.send, [f"/{fault}"] * 5, bodies, [upgrade, *[None] * 4])
    for path, has_succeeded in results:
        assert (len(faulty.receivers(path)), has_succeeded) == (1, False)


def test_request_with_a_response_that_a_filter_rejects_is_not_repeated(faulty, set_include):
    set_include("gunzip on;", domain="")
    path, has_succeeded = faulty.send("/invalid-gzip", b"order")
    assert (len(faulty.receivers(path)), has_succeeded) == (1, False)


def test_upload_is_not_repeated_if_its_response_fails_early(faulty):
    """The site may still be sending the body to the relay, so this is a race."""
    body = bytes(4 << 20)
    with ThreadPoolExecutor(3) as threads:
        results = list(threads.map(faulty.send, ["/invalid-chunk/unread"] * 150, [body] * 150))
    assert {len(faulty.receivers(path)) for path, _ in results} == {1}


def test_chunked_response_has_only_its_own_headers(cluster, faulty):
    response = send(cluster, f"{faulty.url}/ok")
    assert (response.text, response.headers["X-Pad"]) == ("ok", None)


@contextlib.contextmanager
def load(faulty):
    """Send requests from six clients during the block, and yield the list of their results."""
    results, stop = [], threading.Event()

    def visit(body):
        while not stop.is_set():
            results.append(faulty.send("/ok", body))

    with ThreadPoolExecutor(6) as threads:
        visits = threads.map(visit, [None, b"order", bytes(1 << 20)] * 2)
        try:
            wait(lambda: len(results) > 20, "the first responses")
            yield results
        finally:
            stop.set()
        list(visits)


def test_release_and_reload_under_load_fail_and_repeat_no_request(cluster, faulty):
    with load(faulty) as results:
        domains = "--domains=faulty.internal,reloaded.internal"
        cluster.ctl("service", "update", "--env-add=RELEASE=2", domains, "faulty")
        cluster.get("https://reloaded.internal/ok")
    assert {(len(faulty.receivers(path)), is_ok) for path, is_ok in results} == {(1, True)}
    assert len({faulty.receivers(path)[0] for path, _ in results}) == 4


def test_killed_replica_fails_only_its_open_requests(cluster, faulty):
    with load(faulty) as results:
        pids = {faulty.receivers(path)[0] for path, _ in results[:]}
        os.kill(min(pids), signal.SIGKILL)
        wait(lambda: {*faulty.receivers(results[-1][0])} - pids, "the replacement")
    failed = [faulty.receivers(path) for path, has_succeeded in results if not has_succeeded]
    assert len(failed) <= 6
    # The kernel may have received a request that the program has not read.
    assert all(receivers in ([], [min(pids)]) for receivers in failed)
    assert {len(faulty.receivers(path)) for path, is_ok in results if is_ok} == {1}


@pytest.mark.parametrize("path", ["/", "/own"])
def test_refused_request_goes_to_another_replica(cluster, tmp_path, path):
    name = f"deaf{len(path)}"
    location = "location /own { proxy_pass http://$swarmd_service; }"
    include(cluster, tmp_path / "site.conf", location, f"{name}.internal")
    create(cluster, name, f"{name}.internal", "--replicas=2")
    cluster.get(f"https://{name}.internal/deafen")
    with connect(cluster, f"https://{name}.internal") as connection:
        for _ in range(6):
            assert fetch(connection, path, bytes(1 << 20))["size"] == 1 << 20


def test_location_for_another_server_repeats_no_post(cluster, set_include, tmp_path):
    ports = [path.stem for path in nginx_directory(cluster.manager).glob("[0-9]*.sock")]
    server = f"server 127.0.0.1:{min(ports)} max_fails=0;"  # the service shop
    set_include(f"upstream others {{ {server} {server} }}", domain="")
    set_include("""
        location /a {
            proxy_pass http://$swarmd_service;
            location /abort { proxy_pass http://others; }
        }
    """)
    assert send(cluster, f"https://other.internal/abort?{tmp_path}/seen", b"order").status == 502
    assert (tmp_path / "seen").read_text().split() == ["POST"]


@pytest.mark.parametrize("version", ["--http1.1", "--http2"])
@pytest.mark.parametrize(
    "arguments",
    [
        "/stream?text/event-stream;charset=utf-8",
        "/stream?application/x-ndjson",
        "/stream?multipart/x-mixed-replace;boundary=frame",
        "/stream?application/grpc-web+proto",
        "/stream?application/connect+json",
        "/stream?text/plain --data prompt",
        "/header?X-Accel-Buffering=no",
    ],
)
def test_stream_is_not_delayed(cluster, version, arguments):
    command = curl(cluster, version, "--compressed", *(URL + arguments).split())
    with subprocess.Popen(command, stdout=subprocess.PIPE) as client:
        line = client.stdout.readline()
        client.kill()
    assert line == b"data: first\n"


def test_response_is_compressed(cluster):
    headers = send(cluster, URL, Accept_Encoding="gzip").headers
    assert (headers["Content-Encoding"], headers.get_all("Vary")) == ("gzip", ["Accept-Encoding"])


def test_slow_download_does_not_occupy_gunicorns_worker(cluster, tmp_path):
    require_modules("gunicorn")
    (tmp_path / "web.py").write_text(DOWNLOAD)
    command = (PYTHON, "-m", "gunicorn", "web:app")
    create(cluster, "files", "files.internal", f"--workdir={tmp_path}", command=command)
    cluster.get("https://files.internal")
    with connect(cluster, "https://files.internal") as connection:
        connection.request("GET", "/large")
        download = connection.getresponse()
        assert send(cluster, "https://files.internal").text == "small"
        assert len(download.read()) == 60 << 20


def test_paths(cluster, tmp_path):
    create(cluster, "api", "other.internal/api/,other.internal/private/x,only.internal/v1.0")
    create(cluster, "docs", "other.internal/api/docs,www.internal=shop.internal,www.internal/a")
    rules = (
        "location /private/ { deny all; } location /api/b { proxy_pass http://$swarmd_service; }"
    )
    assert include(cluster, tmp_path / "site.conf", rules).returncode == 0
    cluster.get("https://www.internal/a")
    cluster.get("https://www.internal/b", 308)
    cluster.get("https://only.internal/v1.0")
    cluster.get("https://only.internal/v1x0", 404)
    cluster.get("https://other.internal/private/x", 403)
    with connect(cluster, "https://other.internal") as connection:
        for name, paths in {
            "shop": ("/", "/apiary", "/API", "/x/api"),
            "api": ("/api", "/api?a=%2F", "/api/a%2Fb//c", "/api/b", "/api/docs2"),
            "docs": ("/api/docs", "/api/docs/a"),
        }.items():
            for path in paths:
                reply = fetch(connection, path)
                assert (reply["name"], reply["path"]) == (name, path)
    row = cluster.domains()["other.internal/api"]
    assert (row["Service"], row["Error"]) == ("api", "")


def test_http_include_replaces_defaults_and_applies_once(cluster, tmp_path):
    rules = f"gzip off; add_header X-Own 1; allow {cluster.outside.address}; deny all;"
    rules += "client_max_body_size 1k; underscores_in_headers on;"
    assert include(cluster, tmp_path / "http.conf", rules, domain="").returncode == 0
    wait(lambda: send(cluster, URL, bytes(2000)).status == 413, "the limit")
    response = output(curl(cluster, "-i", "--compressed", "-HA_B: c", URL))
    include(cluster, tmp_path / "http.conf", "", domain="")
    assert response.count("x-own: 1") == response.count('"a_b": "c"') == 1
    assert "content-encoding" not in response


@pytest.fixture
def set_include(cluster, tmp_path):
    """Yield a function that sets a file, and waits until the old workers have exited."""

    def set_file(text, domain="other.internal"):
        result = include(cluster, tmp_path / "site.conf", text, domain)
        assert result.returncode == 0, result.stderr
        workers = nginx_master(cluster.manager).children
        count = min(len(os.sched_getaffinity(0)), 8)
        wait(lambda: sum(map(is_accepting, workers())) <= count, "the reload")

    yield set_file
    set_file("")
    set_file("", domain="")


def is_accepting(worker):
    with contextlib.suppress(psutil.Error):
        return "shutting down" not in " ".join(worker.cmdline())
    return False


def received(cluster, path, *names):
    response = send(cluster, f"https://other.internal{path}", X_Real_IP="192.0.2.1")
    assert response.status == 200
    return sorted(line for line in json.loads(response.text)["headers"] if line.startswith(names))


def test_header_replaces_only_the_one_with_its_name(cluster, set_include):
    set_include("proxy_set_header X-A http; proxy_set_header X-B http;", domain="")
    assert received(cluster, "/", "x-a", "x-b") == ["x-a: http", "x-b: http"]
    set_include("""
        proxy_set_header host $host;
        proxy_set_header X-Forwarded-Proto $scheme;
        proxy_set_header X-Forwarded-Host "";
        proxy_set_header X-B site;
        location /a {
            proxy_set_header X-A outer;
            location /a/b { proxy_set_header "X-B" inner; proxy_pass http://$swarmd_service; }
            proxy_pass http://$swarmd_service;
        }
    """)
    address = cluster.outside.address
    forwarded = [f"x-forwarded-for: {address}", "x-forwarded-proto: https", f"x-real-ip: {address}"]
    for path, *own in (
        ("/", "x-a: http", "x-b: site"),
        ("/a", "x-a: outer", "x-b: site"),
        ("/a/b", "x-a: outer", "x-b: inner"),
    ):
        assert received(cluster, path, "host", "x-") == ["host: other.internal", *own, *forwarded]


def test_headers_of_a_nested_file_count(cluster, set_include, tmp_path):
    nested = "include /etc/nginx/proxy_params;"
    set_include(f"{nested} location /a {{ {nested} proxy_pass http://$swarmd_service; }}")
    for path in ("/", "/a"):
        lines = received(cluster, path, "host", "x-forwarded-proto")
        assert lines == ["host: other.internal", "x-forwarded-proto: https"]
    result = include(cluster, tmp_path / "site.conf", f"{nested} proxy_set_header Host a;")
    assert (result.returncode, "second Host" in result.stderr) == (1, True)


@pytest.mark.parametrize("domain", ["other.internal", ""])
def test_buffer_and_response_settings_take_effect_once(cluster, set_include, domain):
    rules = """
        proxy_http_version 1.1;
        proxy_buffer_size 128k; proxy_buffers 4 256k; proxy_busy_buffers_size 256k;
        large_client_header_buffers 4 64k;
        underscores_in_headers on;
        proxy_pass_header Server;
        proxy_cookie_path / /shop/;
    """
    set_include(rules, domain)
    url = "https://other.internal"
    response = cluster.client().request(
        cluster.manager.host.address, f"{url}/long?50000", headers={"api_key": "k" * 50000}
    )
    assert response.status == 200
    assert len(response.headers["X-Long"]) == len(json.loads(response.text)["api_key"]) == 50000
    assert response.headers["Server"].startswith("BaseHTTP")
    assert send(cluster, f"{url}/cookie").headers["Set-Cookie"] == "a=b; Path=/shop/"


def test_line_without_effect_is_refused(cluster, tmp_path):
    result = include(cluster, tmp_path / "site.conf", "gzip off;\nproxy_connect_timeout 9;")
    assert (result.returncode, "line 2" in result.stderr) == (1, True)
    assert not cluster.ctl("proxy", "include", "--domain=other.internal")


def test_socket_of_a_failed_reload_does_not_block_the_next(cluster):
    directory = nginx_directory(cluster.manager)
    last = max(int(path.stem) for path in directory.glob("[0-9]*.sock"))
    with socket.socket(socket.AF_UNIX) as leftover:
        leftover.bind(f"{directory}/{last + 1}.sock")
    create(cluster, "next", "next.internal")
    cluster.get("https://next.internal")


def test_program_can_send_a_file_through_nginx(cluster, tmp_path):
    include(cluster, tmp_path / "site.conf", "location /file { internal; return 201; }")
    cluster.get("https://other.internal/header?X-Accel-Redirect=/file", 201)


def wait_logged(cluster, log):
    client, mark = cluster.client(), uuid.uuid4().hex

    def find_line():
        client.request(cluster.manager.host.address, f"{URL}/{mark}")
        return log.exists() and re.search(f".*/{mark}.*", log.read_text())

    wait(find_line, f"a line in {log}")
    return find_line()[0]


def test_access_log_is_rotated(cluster):
    line = wait_logged(cluster, files.ACCESS_LOG)
    assert line.startswith(f"shop.internal:443 {cluster.outside.address} ")
    old = files.ACCESS_LOG.with_suffix(".log.1")
    with files.ACCESS_LOG.open("ab") as log:
        log.write(b"\n" * files.MAX_LOG_BYTES)
    wait(lambda: old.exists() and line in old.read_text(), "the rotation")
    wait_logged(cluster, files.ACCESS_LOG)


def test_own_access_log_is_reopened_after_logrotate(cluster, tmp_path):
    with tempfile.TemporaryDirectory(dir="/var/tmp") as directory:
        (log := Path(directory, "sites.log")).parent.chmod(0o755)
        include(cluster, tmp_path / "http.conf", f"access_log {log};", domain="")
        wait_logged(cluster, log)
        log.rename(f"{log}.1")
        wait_logged(cluster, log)
        include(cluster, tmp_path / "http.conf", "", domain="")


def test_guides_maintenance_page(cluster, tmp_path):
    path, page = tmp_path / "site.conf", example("@maintenance")
    create(cluster, "stopped", "stopped.internal", "--replicas=0")
    cluster.get("https://stopped.internal", 502)
    include(cluster, path, page, "stopped.internal")
    assert cluster.get("https://stopped.internal", 503).text == "<h1>Back soon</h1>"
    include(cluster, path, page)
    cluster.get(f"https://other.internal/abort?{tmp_path}/seen", 503)
    assert "shop" in cluster.get("https://other.internal/502", 502).text
    include(cluster, path, page + "return 503;")
    assert cluster.get("https://other.internal/a.png", 503).headers["Content-Type"] == "text/html"
    include(cluster, path, "")


def test_guides_grpc_location(cluster, tmp_path):
    include(cluster, tmp_path / "site.conf", example("grpc_pass"), "rpc.internal")
    create(cluster, "rpc", "rpc.internal", command=(sys.executable, "-c", GRPC_SERVER))
    arguments = (cluster.manager.host.address, cluster.ctl("proxy", "ca"))
    command = cluster.outside.enter(sys.executable, "-c", GRPC_CLIENT, *arguments)
    wait(lambda: output(command) == "ORDER\n", "the response")


def test_proxy_protocol(cluster):
    assert "add --trusted-proxy" in cluster.fails("proxy", "enable", "--proxy-protocol")
    trusted, address = f"--trusted-proxy={cluster.outside.address}", cluster.manager.host.address
    cluster.ctl("proxy", "enable", "--proxy-protocol", trusted)
    wait(lambda: "shop" in output(curl(cluster, "--haproxy-protocol", URL)), "the protocol")
    forged = ("-HX-Forwarded-Proto: https", "http://shop.internal")
    assert "308" in output(curl(cluster, "--haproxy-protocol", *forged))
    context = ssl.create_default_context(cadata=cluster.ctl("proxy", "ca"))
    with cluster.client().connect(address, "http://shop.internal:443") as plain:
        plain.sendall(f"PROXY TCP4 192.0.2.7 {address} 5000 443\r\n".encode())
        with contextlib.closing(http.client.HTTPConnection("shop.internal")) as connection:
            connection.sock = context.wrap_socket(plain, server_hostname="shop.internal")
            assert fetch(connection)["X-Forwarded-For"] == "192.0.2.7"
    cluster.ctl("proxy", "enable", "--no-proxy-protocol", "--trusted-proxy=")
    cluster.get(URL)


@pytest.mark.parametrize(
    ("name", "command", "warning"),
    [
        ("long", "update --env-add=A=1 --update-monitor=5s", "1 request after 30s"),
        ("again", "restart", "1 request after 30s"),
        ("last", "update --force --update-order=stop-first --update-monitor=5s", "up to"),
    ],
)
def test_command_reports_the_request_that_it_interrupts(cluster, name, command, warning):
    create(cluster, name, f"{name}.internal")
    cluster.get(f"https://{name}.internal")
    with connect(cluster, f"https://{name}.internal") as connection:
        connection.request("GET", "/stream?text/event-stream")
        with connection.getresponse() as response:
            assert response.readline() == b"data: first\n"
            result = cluster.manager.ctl("service", *command.split(), name)
    assert f"{name}.1: interrupted {warning}" in " ".join(result.stderr.split())


def test_health_path_fails_while_the_node_is_drained(net):
    with single_node(net) as cluster:
        cluster.ctl("proxy", "enable")
        address = cluster.manager.host.address
        urls = [f"{site}/swarmd-health" for site in (address, f"https://{address}", "node1")]
        command = curl(cluster, "-w%{http_code} ", *urls)
        assert output(command).split() == ["ok", "200"] * 3
        workers = nginx_master(cluster.manager).children()
        cluster.ctl("node", "update", "--availability=drain", "node1")
        wait(lambda: output(command).split() == ["drained", "503"] * 3, "the failure")
        cluster.ctl("node", "update", "--availability=active", "node1")
        wait(lambda: output(command).split() == ["ok", "200"] * 3, "the recovery")
        assert set(workers) <= set(nginx_master(cluster.manager).children())
