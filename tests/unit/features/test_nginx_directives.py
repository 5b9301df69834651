"""Parsing include files, and the lines that are refused."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from swarmd.features.nginx_directives import find_failures, find_ignored, parse
from tests.support.manual.doc_page import DocPage

GUIDE = DocPage("features/https.md")

PASS = "proxy_pass http://$swarmd_service;"


def faults(text: str, *, is_domain: bool = True) -> str:
    block = parse(text)
    return "\n".join([*find_failures(block), *find_ignored(block, is_domain=is_domain)])


@pytest.mark.parametrize(
    ("text", "names"),
    [
        ("gzip off;access_log\r\n /a#b;sendfile on;", "gzip access_log sendfile"),
        ("# it's; gzip off;\nsendfile # {\n on;", "sendfile"),
        ("server { gzip off; location /{gzip on;}}sendfile on;", "server sendfile"),
        (r"""log_format a '{"; gzip' "\"; gzip {" ${host}x; gzip on;""", "log_format gzip"),
        ('"gzip" on;', "gzip"),
    ],
)
def test_only_directives_of_the_block_itself_are_listed(text, names):
    assert [directive.name for directive in parse(text)] == names.split()


@given(st.lists(st.sampled_from([*"{};#\"'\\\n ", "location ", "proxy_set_header ", "{a" * 2000])))
def test_any_text_is_parsed(parts):
    faults("".join(parts))


@pytest.mark.parametrize(
    ("text", "reason"),
    [
        ("\nproxy_connect_timeout 60;", "line 2: `proxy_connect_timeout 60` has no effect"),
        (f"location /a {{ proxy_bind 10.0.0.1; {PASS} }}", "without --domain"),
        ("ssl_protocols TLSv1.3;", "without --domain"),
        ("proxy_next_upstream timeout;", "into a location"),
        ("root /srv; index index.html;", "into a location"),
        ("try_files $uri /index.php; location /a { return 204; }", "into a location"),
        ("location /upload { client_max_body_size 5g; }", "add `proxy_pass"),
        ("location /admin { allow 10.0.0.1; deny all; }", "add `proxy_pass"),
        ("location ~ \\.php$ { fastcgi_pass $swarmd_service; }", "accepts only HTTP"),
        ("location /a { uwsgi_pass '${swarmd_service}'; }", "accepts only HTTP"),
        ("location /a/ { proxy_pass http://$swarmd_service/; }", "every request to /:"),
        ("location ^~ /a { proxy_pass 'http://${swarmd_service}/a'; }", "every request to /a:"),
        ("fastcgi_buffer_size 64k;", "proxy_ directive"),
        ("proxy_http_version 1.0;", "HTTP/1.1"),
        ("proxy_set_header Connection Keep-Alive;", "its own connection"),
        ("proxy_set_header Host '';", "invalid"),
        ("proxy_set_header Host $host; proxy_set_header 'host' a;", "second Host"),
    ],
)
def test_line_without_effect_is_found(text, reason):
    assert reason in faults(text)


@pytest.mark.parametrize(
    "text",
    [
        "proxy_set_header Host $host; proxy_set_header Connection ''; proxy_http_version 1.1;",
        "location = /a { proxy_pass http://$swarmd_service/b; }",
        "location /auth { internal; proxy_pass http://$swarmd_service/check; }",
        "location /a { proxy_pass http://$swarmd_service/b$request_uri; }",
        "location /a { deny all; access_log off; }",
        "root /srv; location /a/ { expires 1d; }",
        "location /a { proxy_connect_timeout 9; proxy_http_version 1.0; proxy_pass http://b; }",
        "fastcgi_buffers 8 8k; location /a { fastcgi_pass 127.0.0.1:$swarmd_target; }",
        *(text for text in GUIDE.blocks("Add nginx directives") if "location" in text),
    ],
)
def test_working_file_is_accepted(text):
    assert not faults(text)


def test_http_block_has_the_settings_of_connections():
    assert not faults("proxy_connect_timeout 9; ssl_protocols TLSv1.3;", is_domain=False)
