"""Default gRPC channel options: unlimited message sizes, keepalives and reconnection."""

from typing import Any, Final

from swarmd.security.identity import MANAGER

_NO_LIMIT: Final = -1
_WINDOW: Final = 1 << 20
OPTIONS: Final[list[tuple[str, Any]]] = [
    ("grpc.max_receive_message_length", _NO_LIMIT),
    ("grpc.max_send_message_length", _NO_LIMIT),
    ("grpc.ssl_target_name_override", MANAGER),
    ("grpc.enable_http_proxy", 0),  # https_proxy is for downloads
    ("grpc.use_local_subchannel_pool", 1),  # closing the channel closes its connection
    ("grpc.keepalive_time_ms", 30_000),
    ("grpc.keepalive_timeout_ms", 20_000),
    ("grpc.http2.max_pings_without_data", 0),
    # By default, grpcio pings after each response to estimate the bandwidth-delay product, which
    # doubles the cost of a heartbeat on both sides.
    ("grpc.http2.bdp_probe", 0),
    ("grpc.http2.lookahead_bytes", _WINDOW),
    ("grpc.initial_reconnect_backoff_ms", 200),
    ("grpc.min_reconnect_backoff_ms", 10_000),  # despite its name, this is the connect timeout
    ("grpc.max_reconnect_backoff_ms", 5_000),
]
