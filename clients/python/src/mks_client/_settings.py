"""Addresses, TLS and the token of a client."""

import os
import random
from collections.abc import Iterable
from dataclasses import dataclass, field
from pathlib import Path

from ._arguments import checked


@dataclass(frozen=True)
class Tls:
    """Turns on TLS. All files are in PEM format. Each new connection reads them again."""

    ca: str | os.PathLike[str] | None = None
    """The certificates of the authorities to trust. None: those of the system."""
    cert: str | os.PathLike[str] | None = None
    """The client certificate."""
    key: str | os.PathLike[str] | None = None
    """The private key of the client certificate."""

    @classmethod
    def from_directory(cls, directory: str | os.PathLike[str]) -> "Tls":
        """Uses `ca.crt`, `tls.crt` and `tls.key` of a directory that `mks cert user` has created."""
        return cls(Path(directory, "ca.crt"), Path(directory, "tls.crt"), Path(directory, "tls.key"))


@dataclass(kw_only=True)
class Settings:
    """What the Rust client is made of."""

    addresses: list[str]
    tls: tuple[str | None, ...] | None
    token: str | None = field(repr=False)
    timeout: float
    attempt_timeout: float
    route: bool
    region: str
    fallback_region: str


def with_environment(
    addresses: str | Iterable[str] | None, tls: Tls | None, token: str | None
) -> tuple[str | Iterable[str], Tls | None, str | None]:
    """A client without addresses takes them from the environment, and also the credentials that it lacks."""
    if addresses is None:
        addresses = os.environ.get("MKS_ADDR", "")
        tls = tls or _tls_of_environment()
        if token == "" and os.environ.get("MKS_TOKEN"):
            raise ValueError("the token is empty; pass a token, or None for that of MKS_TOKEN")
        token = token or os.environ.get("MKS_TOKEN") or None
    if token is not None and not checked(token, str, "token").strip():
        raise ValueError("the token is empty; pass a token, or None")
    return addresses, tls, token


def _tls_of_environment() -> Tls | None:
    ca, directory = os.environ.get("MKS_CA"), os.environ.get("MKS_CERTS")
    if directory:
        files = Tls.from_directory(directory)
        return Tls(ca or files.ca, files.cert, files.key)
    return Tls(ca) if ca else None


def to_addresses(addresses: str | Iterable[str], *, route: bool) -> list[str]:
    """Without routing, a random address comes first, so that clients spread their load."""
    listed = (addresses if isinstance(addresses, str) else ",".join(addresses)).replace(",", " ").split()
    if not listed:
        raise ValueError("no node address is given; pass HOST:PORT, or set MKS_ADDR")
    first = 0 if route else random.SystemRandom().randrange(len(listed))
    return listed[first:] + listed[:first]


def to_files(tls: Tls | None) -> tuple[str | None, ...] | None:
    """The paths are absolute, because the program may change its directory before the next connection."""
    if tls is None:
        return None
    if (checked(tls, Tls, "tls").cert is None) != (tls.key is None):
        raise ValueError("a client certificate needs both `cert` and `key`")
    paths = tuple(None if path is None else os.path.abspath(path) for path in (tls.ca, tls.cert, tls.key))
    for path in filter(None, paths):
        os.stat(path)  # A missing file raises FileNotFoundError.
    return paths
