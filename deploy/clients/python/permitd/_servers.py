"""Which servers a client uses, how it connects to them, and what a failure means."""

import base64
import ipaddress
import logging
import os
import re
import ssl
from collections.abc import Mapping
from typing import ClassVar
from urllib.parse import SplitResult, urlsplit

from websockets.asyncio.client import ClientConnection, connect
from websockets.datastructures import Headers
from websockets.exceptions import ConnectionClosed, InvalidMessage, InvalidProxy, InvalidStatus, InvalidURI, SecurityError
from websockets.typing import Subprotocol
from websockets.uri import parse_uri

from ._ca import CAFile
from ._headers import CHECK_PROXY, checked_headers, split_headers
from ._request import Problem, problem_of
from ._token import Token

DEFAULT_URL = "http://127.0.0.1:7707"
SCHEMES = {"http": "ws", "https": "wss", "ws": "ws", "wss": "wss"}
LINES = Subprotocol("permitd.lines")  # several messages in a frame
SUBPROTOCOLS = [LINES, Subprotocol("permitd.v1"), Subprotocol("permitd.revoke")]
UNAUTHENTICATED = 4401  # close code
ANSWER_MAX = 16 << 20  # bytes

# At DEBUG, websockets logs headers and frames: the token and the secrets of leases.
_wire_log = logging.getLogger("permitd.websockets")
_wire_log.setLevel(logging.INFO)


class ProxyError(ConnectionError):
    """The proxy that the environment names cannot be used."""


class _Connect(connect):
    """Keeps secrets from following a redirect to another server. Depending on its version, websockets would send all of
    them along, or drop only the headers that HTTP defines."""

    secret_names: frozenset[str] = frozenset()  # They are in lower case.
    has_token = False

    def process_redirect(self, exc: Exception) -> Exception | str:
        target = super().process_redirect(exc)
        if isinstance(target, str) and _origin(target) != _origin(self.uri):
            # A token may be among the subprotocols, which cannot be changed any more.
            if self.has_token and not _only_adds_tls(self.uri, target):
                return InvalidURI(target, "it is another server")
            sent = Headers(self.additional_headers or {})
            self.additional_headers = {name: value for name, value in sent.items() if name not in self.secret_names}
        return target


class Servers:
    """A list of servers, with the credentials for them. Turn n is that of server n modulo their number."""

    of_test: ClassVar["Servers | None"] = None  # while permitd.testing runs a server

    def __init__(self, url: str | None, token: str | None, tls: ssl.SSLContext | None, headers: Mapping[str, str] | None = None) -> None:
        self._given_tls = tls
        self._from_environment, self._made_during = not url, Servers.of_test
        self._ca: CAFile | None = None
        file = None
        header_pairs = list((headers or {}).items())
        if not url:  # only then: the environment's token is not meant for a server that the program names
            url = os.environ.get("PERMITD_URL") or DEFAULT_URL
            if not token:
                token, file = os.environ.get("PERMITD_TOKEN"), os.environ.get("PERMITD_TOKEN_FILE")
            header_pairs = header_pairs or split_headers(os.environ.get("PERMITD_HEADERS", ""))
            if not tls and (ca := os.environ.get("PERMITD_CA")):
                try:
                    self._ca = CAFile(ca)
                except OSError as error:
                    raise OSError(f"PERMITD_CA: cannot read certificates from {ca}: {error}") from error
        self._urls = [_parse(item.strip()) for item in url.split(",") if item.strip()] or [_parse("")]
        self.token = Token(token, file)
        self._headers = checked_headers(header_pairs, has_token=bool(token or file))
        self._tls = tls
        self.routed = False  # A URL has led to permitd, so a proxy's 404 is no sign of a wrong URL.

    def __getstate__(self) -> dict[str, object]:
        if self._given_tls:
            raise TypeError("cannot pickle a client that was given an SSLContext: create it in the other process, or use PERMITD_CA")
        return self.__dict__ | {"_tls": None}

    def __len__(self) -> int:
        return len(self._urls)

    def __str__(self) -> str:
        return ", ".join(map(self.name, range(len(self))))

    def in_effect(self) -> "Servers":
        """The test's server, if these come from an environment that the running test has replaced. Otherwise these."""
        if Servers.of_test and self._from_environment and self._made_during is not Servers.of_test:
            return Servers.of_test
        return self

    def name(self, turn: int) -> str:
        """The URL without its credentials."""
        return _redact(self._urls[turn % len(self)].geturl())

    async def connect(self, turn: int, token: str) -> ClientConnection:
        """Opens a connection. The caller bounds the time."""
        url = self._urls[turn % len(self)]
        if url.scheme == "wss" and self._ca:
            self._tls = self._ca.current()
        elif url.scheme == "wss" and not self._tls:
            self._tls = ssl.create_default_context()
        subprotocols = list(SUBPROTOCOLS)
        headers = dict(self._headers)
        if not token.isascii():  # which a header cannot carry
            subprotocols.append(Subprotocol("permitd.token." + base64.urlsafe_b64encode(token.encode()).decode().rstrip("=")))
        elif token:
            headers["Authorization"] = f"Bearer {token}"
        connecting = _Connect(
            url.geturl(),
            subprotocols=subprotocols,
            additional_headers=headers,
            ssl=self._tls if url.scheme == "wss" else None,
            proxy=None if _is_loopback(url.hostname or "") else True,
            open_timeout=None,
            ping_interval=None,
            close_timeout=1,
            max_size=ANSWER_MAX,
            logger=_wire_log,
        )
        connecting.secret_names = frozenset(self._headers)
        connecting.has_token = bool(token)
        return await connecting


def _parse(text: str) -> SplitResult:
    """Makes the URL of the lease channel from that of a server."""
    try:
        url = urlsplit("http://" + text if re.fullmatch(r"[^/]+:\d+(/.*)?", text) else text)
        url = SplitResult(SCHEMES[url.scheme], url.netloc, url.path.rstrip("/") + "/v1/ws", "", "")
        if parse_uri(url.geturl()).host.encode("idna") and not re.search(r"\s", text):
            return url
    except (ValueError, KeyError, InvalidURI):
        pass  # not chained: its text may quote a password
    raise ValueError(f"invalid server URL {_redact(text)!r}: use host:port, or an http, https, ws or wss URL")


def _origin(url: str) -> tuple[bool, str, int]:
    parsed = parse_uri(url)
    return parsed.secure, parsed.host, parsed.port


def _only_adds_tls(url: str, target: str) -> bool:
    """Whether a redirect goes from ws to wss on the same host."""
    before, after = parse_uri(url), parse_uri(target)
    return before.host == after.host and after.secure and not before.secure


def _redact(url: str) -> str:
    return re.sub(r"^(\w+://)?.*@", r"\1", url, flags=re.DOTALL).partition("?")[0]


def _is_loopback(host: str) -> bool:
    try:
        return ipaddress.ip_address(host).is_loopback
    except ValueError:
        return host == "localhost"


def explain(error: Exception) -> Exception:
    """Turns the failure of a connection into the error that the program sees."""
    match error:
        case InvalidStatus(response=response):
            return problem_of(response.status_code, response.body)
        case InvalidMessage() if "HTTP/1.0 400" in str(error.__cause__):  # how a TLS port answers plain text
            return Problem("unexpected", "the server answered with the status 400; does it need https?", 400)
        case ConnectionClosed(rcvd=close) if close and close.code == UNAUTHENTICATED:
            return Problem("unauthenticated", "the token is missing, invalid or expired; pass a valid one as token=", 401)
        case InvalidProxy():  # its own text has the proxy's password
            return ProxyError(f"invalid proxy in the environment: {error.msg}")
        case ImportError():  # SOCKS needs another package
            return ProxyError(str(error))
        case InvalidURI(uri=location):
            address = _redact(re.split("[?#]", location)[0])  # Sign-in pages carry tokens in the query.
            return Problem("unexpected", f"redirected to {address}; {CHECK_PROXY}", 302)
        case SecurityError() if "redirect" in str(error):  # Its own text may have a query.
            return Problem("unexpected", f"redirected in a loop, or from wss to ws; {CHECK_PROXY}", 302)
        case TimeoutError():
            return TimeoutError("timed out while connecting")
        case ssl.SSLError():  # ConnectionError is what callers catch
            failure = ConnectionError(f"TLS failed: {error}")
            failure.__cause__ = error
            return failure
    return error


def is_missing_route(error: Exception) -> bool:
    """Whether an error is a 404 that is not permitd's."""
    return isinstance(error, Problem) and error.status == 404 and error.kind == "unexpected"


def permanent(error: Exception) -> bool:
    """Whether connecting to the same server again cannot cure an error that explain returned."""
    if isinstance(error, Problem):
        return error.status < 500 and error.status not in (408, 429)
    if isinstance(tls := error.__cause__, ssl.SSLError):  # the last two: the server does not speak TLS
        return getattr(tls, "reason", "") in ("CERTIFICATE_VERIFY_FAILED", "WRONG_VERSION_NUMBER", "RECORD_LAYER_FAILURE")
    return isinstance(error, ProxyError)
