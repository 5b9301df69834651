"""Render the part of nginx's configuration between a site and the replicas of its service.

A site passes each request to the service's relay, a second server of the same nginx, because one
server cannot do these two things:

- Buffer a response unless it turns out to be a stream. nginx decides by `X-Accel-Buffering`, which
  the relay adds. Many clients of streams send no `Accept` header that could decide instead.
- Repeat only a request that was never sent. The relay makes one attempt, and closes its connection
  without a response if it sent nothing. The site repeats the request only then.

The site cannot tell why the relay's connection has ended, and a reload ends the idle ones. Once the
relay has sent a request, the site must therefore get the header of a response. nginx would prevent
that in two ways if it cannot decode the response's body:

- It discards a header that it has postponed to share a write with the body. Padding makes the
  header of an encoded response too long to be postponed. The site hides `X-Pad` by default.
- It closes at once, so a site that is still writing an upload fails before it reads the header.
  After `post_action`, nginx ends the request normally, and first reads the rest of the upload.

If the relay's worker process is killed, its connection also ends without a response. The site then
repeats a request that may have been sent, unless `proxy_next_upstream_timeout` has passed.

The relay opens a connection for each request. A program may close an idle connection at any time,
and a request that is lost in this way cannot be distinguished from one that crashed the program.
Reusing connections would save CPU time, but fails requests to Uvicorn and uWSGI.
"""

from collections.abc import Sequence
from typing import Final

from swarmd.api.protos.proxy_pb2 import Upstream
from swarmd.features.nginx_directives import Directive
from workers.agent.networks.ingress.replica_addresses import list_addresses
from workers.agent.networks.proxy.includes import RETRY, largest_size

_ATTEMPTS: Final = 5
_HEADER_BYTES: Final = 32 << 10
_POSTPONED_BYTES: Final = 512
MAPS: Final = rf"""
    map $upstream_http_transfer_encoding$upstream_http_content_encoding $swarmd_padding {{
        default {"x" * _POSTPONED_BYTES};
        "" "";
    }}
    map $upstream_status:$request_method:$upstream_http_content_type $swarmd_buffering {{
        default "";
        "~^1" no;  # Older versions treat the response after Early Hints as a body without an end.
        "~*:(text/event-stream|multipart/x-mixed-replace)|:POST:text/plain" no;
        "~*:application/((x-)?ndjson|jsonl|json-seq|grpc-web|connect\+)" no;
    }}
    map $swarmd_upgrade $swarmd_replica_connection {{ default upgrade; "" close; }}
    # gRPC, in an include file, cannot pass the relay.
    map $http2:$content_type $swarmd_service {{
        default port-$swarmd_target;
        "~^h2:application/grpc($|[+;])" 127.0.0.1:$swarmd_target;
    }}
"""
_SERVICE: Final = """
    upstream port-{port} {{ {relay} keepalive 64; }}
    upstream replicas-{port} {{
        {replicas}
        keepalive_requests 1;  # Reuse is the default since 1.29.7; older ones reject `keepalive 0`.
    }}
    server {{
        listen unix:{port}.sock backlog=4096;

        # The site has applied all limits and settings, including those of the http block.
        satisfy any;
        allow all;
        limit_req_dry_run on;
        limit_conn_dry_run on;
        ignore_invalid_headers off;
        client_max_body_size 0;
        access_log off;
        gzip off;
        proxy_cache off;
        proxy_intercept_errors off;
        proxy_redirect off;
        proxy_cookie_domain off;
        proxy_cookie_path off;
        proxy_pass_header Date;
        proxy_pass_header Server;
        client_body_timeout 24d;
        send_timeout 24d;
        proxy_read_timeout 24d;
        proxy_send_timeout 24d;
        {nginx_headers}

        # Whatever headers a site accepts must fit. nginx checks the unused sizes against the first.
        large_client_header_buffers 64 {request_bytes};
        proxy_buffer_size {response_bytes};
        proxy_buffers 4 {response_bytes};
        proxy_busy_buffers_size {response_bytes};
        proxy_temp_file_write_size {response_bytes};
        proxy_max_temp_file_size 0;

        proxy_set_header Host $http_host;
        proxy_set_header Upgrade $swarmd_upgrade;
        proxy_set_header Connection $swarmd_replica_connection;
        proxy_request_buffering off;
        proxy_buffering off;
        proxy_next_upstream off;
        add_header X-Accel-Buffering $swarmd_buffering always;
        add_header X-Pad $swarmd_padding always;
        postpone_output {postponed_bytes};
        lingering_close on;
        error_page 502 504 = @failed;
        location / {{ proxy_pass http://replicas-{port}; post_action @ended; }}
        location @ended {{
            if ($request_completion) {{ return 204; }}
            return 500;  # Neither status is sent, but this one closes the connection.
        }}
        location @failed {{
            if ($upstream_bytes_sent = 0) {{ return 444; }}
            add_header X-Accel-Redirect @swarmd_failed always;
            return 502;
        }}
    }}
"""
_NGINX_HEADERS: Final = " ".join(
    f"proxy_ignore_headers X-Accel-{name}; proxy_pass_header X-Accel-{name};"
    for name in ("Buffering", "Charset", "Expires", "Limit-Rate", "Redirect")
)
FORWARD: Final = RETRY + " proxy_pass http://port-{port};"


def render(port: int, upstream: Upstream, included: Sequence[Directive]) -> str:
    """Return a service's relay. `included` has the include files of the sites that use it."""
    addresses = list_addresses(upstream.replicas, affinity=upstream.affinity)
    if not (upstream.replicas or upstream.affinity):
        addresses = ["127.0.0.1"] * _ATTEMPTS  # The stored sites of 0.5.0 lack the number.
    replicas = [f"server {address}:{port} fail_timeout=1s;" for address in addresses]
    backup = f"server 127.0.0.1:{port} max_fails=0 backup;"
    return _SERVICE.format(
        port=port,
        relay=" ".join([f"server unix:{port}.sock max_fails=0;"] * _ATTEMPTS),
        replicas=" ".join([*replicas, "hash $http_x_real_ip;" if upstream.affinity else backup]),
        nginx_headers=_NGINX_HEADERS,
        postponed_bytes=_POSTPONED_BYTES,
        request_bytes=max(_HEADER_BYTES, largest_size(included, "large_client_header_buffers")),
        response_bytes=max(_HEADER_BYTES, largest_size(included, "proxy_buffer_size")),
    )
