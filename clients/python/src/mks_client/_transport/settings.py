"""Addresses, TLS and the token of a client."""

import os
import re
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from ipaddress import ip_address
from pathlib import Path

import grpc

from .._arguments import checked

CLIENT_PORT = 7400
_ADDRESS = re.compile(r"(?:(?:http|grpc|tcp)://)?(\[[0-9a-fA-F:.]+\]|[\w.-]+)(?::(\d{1,5}))?/?", re.ASCII)
# These options are meant for one request. On a stream they would miss it, or fail all requests beside it.
_OPTIONS_OF_CALLS = {"grpc.max_send_message_length", "grpc.max_receive_message_length", "grpc.service_config"}


@dataclass(frozen=True)
class Tls:
    """Turns on TLS. All files are in PEM format, and are read when the client is created."""

    ca: str | os.PathLike[str] | None = None
    """The certificates of the authorities to trust. None: the public authorities that gRPC knows."""
    cert: str | os.PathLike[str] | None = None
    """The client certificate."""
    key: str | os.PathLike[str] | None = None
    """The private key of the client certificate."""

    @classmethod
    def from_directory(cls, directory: str | os.PathLike[str]) -> "Tls":
        """Uses `ca.crt`, `tls.crt` and `tls.key` of a directory that `mks cert user` has created."""
        return cls(Path(directory, "ca.crt"), Path(directory, "tls.crt"), Path(directory, "tls.key"))


@dataclass(frozen=True)
class Settings:
    """What all connections of a client have in common."""

    addresses: list[str]
    options: list[tuple[str, int | str]]
    credentials: grpc.ChannelCredentials | None
    metadata: tuple[tuple[str, str], ...] = field(repr=False)
    may_pipeline: bool

    def allows(self, address: str) -> bool:
        """Whether the client may connect to an address that a member has advertised."""
        exposes_token = bool(self.metadata) and self.credentials is None and not _is_loopback(address)
        return _ADDRESS.fullmatch(address) is not None and not exposes_token


def settings_of(
    addresses: str | Iterable[str] | None,
    tls: Tls | None,
    token: str | None,
    attempt_timeout: float,
    grpc_options: Mapping[str, int | str],
) -> Settings:
    if addresses is None:
        addresses = os.environ.get("MKS_ADDR", "")
        tls = tls or _tls_of_environment()
        if token == "" and os.environ.get("MKS_TOKEN"):
            raise ValueError("the token is empty; pass a token, or None for that of MKS_TOKEN")
        token = token or os.environ.get("MKS_TOKEN") or None
    parsed = parse_addresses(addresses)
    if token is not None and tls is None and not all(map(_is_loopback, parsed)):
        raise ValueError("a token must not travel to another machine in plain text; pass tls=Tls(CA_FILE)")
    options = list({**_options(attempt_timeout), **grpc_options}.items())
    metadata = () if token is None else (("authorization", _bearer(token)),)
    credentials = None if tls is None else _credentials(checked(tls, Tls, "tls"))
    return Settings(parsed, options, credentials, metadata, _OPTIONS_OF_CALLS.isdisjoint(grpc_options))


def parse_addresses(addresses: str | Iterable[str]) -> list[str]:
    parsed = []
    for typed in (addresses if isinstance(addresses, str) else ",".join(addresses)).replace(",", " ").split():
        match = _ADDRESS.fullmatch(typed)
        if not match or not 0 < int(match[2] or CLIENT_PORT) < 65536:
            raise ValueError(f"{typed!r} is not the address of a node; write HOST:PORT, and turn on TLS with `tls`")
        parsed.append(f"{match[1]}:{match[2] or CLIENT_PORT}")
    if not parsed:
        raise ValueError("no node address is given; pass HOST:PORT, or set MKS_ADDR")
    return list(dict.fromkeys(parsed))


def _tls_of_environment() -> Tls | None:
    ca, directory = os.environ.get("MKS_CA"), os.environ.get("MKS_CERTS")
    if directory:
        files = Tls.from_directory(directory)
        return Tls(ca or files.ca, files.cert, files.key)
    return Tls(ca) if ca else None


def _is_loopback(address: str) -> bool:
    host = address.rpartition(":")[0].strip("[]")
    try:
        return ip_address(host).is_loopback
    except ValueError:
        return host == "localhost"


def _bearer(token: str) -> str:
    # gRPC would quote a malformed value in its error, so the token is checked here.
    token = token.removeprefix("\ufeff").strip().removeprefix("Bearer ")
    if not re.fullmatch(r"[!-~]+", token):
        raise ValueError("a token is one word of ASCII; copy it whole, and nothing else")
    return f"Bearer {token}"


def _credentials(tls: Tls) -> grpc.ChannelCredentials:
    if (tls.cert is None) != (tls.key is None):
        raise ValueError("a client certificate needs both `cert` and `key`")
    ca, key, cert = (None if path is None else _read_pem(path) for path in (tls.ca, tls.key, tls.cert))
    return grpc.ssl_channel_credentials(ca, key, cert)


def _read_pem(path: str | os.PathLike[str]) -> bytes:
    # gRPC would only say that it can't connect.
    content = Path(path).read_bytes()
    if b"-----BEGIN " not in content:
        raise ValueError(f"{os.fspath(path)!r} is not in PEM format; pass a file such as ca.crt, tls.crt or tls.key")
    return content


def _options(attempt_timeout: float) -> dict[str, int | str]:
    ping_ms = round(max(attempt_timeout, 1) * 1000)
    return {
        # gRPC would follow `https_proxy` and `http_proxy`, which are usually set for other programs.
        "grpc.enable_http_proxy": 0,
        # A retry policy from DNS would repeat writes that are not safe to repeat.
        "grpc.service_config_disable_resolution": 1,
        "grpc.max_receive_message_length": 1 << 30,
        # Without pings, a stream never notices that its node has frozen.
        "grpc.keepalive_time_ms": ping_ms,
        "grpc.keepalive_timeout_ms": ping_ms,
        "grpc.http2.ping_timeout_ms": ping_ms,
        "grpc.http2.max_pings_without_data": 0,
        # By default, gRPC waits up to two minutes before it connects to a restarted node.
        "grpc.initial_reconnect_backoff_ms": 100,
        "grpc.max_reconnect_backoff_ms": 1000,
        "grpc.use_local_subchannel_pool": 1,
    }
