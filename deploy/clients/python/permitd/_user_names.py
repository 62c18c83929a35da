"""Turns a user's id into the name of a semaphore. The limiters of Go and JavaScript must arrive at the same names.

    anna@example.com   search/anna@example.com
    a/b                search/a%2Fb
    192.0.2.7:50001    search/192.0.2.7
    2001:db8::1        search/2001:db8::/64
    10 KB of x         search/xxx…~ and 16 digits of a hash
"""

import contextlib
import hashlib
import ipaddress
import math
import re
from uuid import UUID

NAME_BYTES_MAX = 200
HASH_DIGITS = 16
# A limiter's name must leave room for a slash, a tilde and the hash.
LIMITER_BYTES_MAX = NAME_BYTES_MAX - HASH_DIGITS - 2

# The server refuses control characters, line separators and bidirectional marks. UTF-8 has no surrogates.
UNPRINTABLE = re.compile("[\x00-\x1f\x7f-\x9f\u061c\u200e\u200f\u2028-\u202e\u2066-\u2069\ud800-\udfff]")
SURROGATE = re.compile("[\ud800-\udfff]")
# PLAIN matches the usual ids, which need no escape and are no IPv6 address.
PLAIN = re.compile(r"[\w.@+-]+", re.ASCII)
WITH_PORT = re.compile(r"(?:(?P<ipv4>[0-9.]+)|\[(?P<ipv6>.+)\]):(?P<port>[0-9]{1,5})")
PORT_MAX = 65535
# An id that ends like a shortened name is shortened too, or it could share the limit of that name's user.
ENDS_IN_HASH = re.compile(rf"~[0-9a-f]{{{HASH_DIGITS}}}\Z")

User = str | int | float | UUID


def check_limiter_name(name: object) -> None:
    """Raises TypeError or ValueError unless name can begin the name of each user's semaphore."""
    if not isinstance(name, str) or not name:
        raise TypeError(f'a limiter needs a name such as "search", not {name!r}')
    if UNPRINTABLE.search(name) or len(name.encode()) > LIMITER_BYTES_MAX:
        raise ValueError(f"the name of a limiter must be printable, and have at most {LIMITER_BYTES_MAX} bytes")


def semaphore_of(limiter: str, user: User) -> str:
    """Returns a valid name for any user. Raises TypeError for a value that is no user's id."""
    text = user if type(user) is str and user else _text_of(user)
    if PLAIN.fullmatch(text) and len(limiter.encode()) + len(text) < NAME_BYTES_MAX:
        return f"{limiter}/{text}"

    text = _without_port(text)
    escaped = _network_of(text) or _escape(text)
    name = f"{limiter}/{escaped}"
    if len(name.encode()) <= NAME_BYTES_MAX and not UNPRINTABLE.search(name) and not ENDS_IN_HASH.search(name):
        return name

    start = escaped.encode()[: LIMITER_BYTES_MAX - len(limiter.encode())].decode(errors="ignore")
    return f"{limiter}/{UNPRINTABLE.sub('', start)}~{hashlib.sha256(escaped.encode()).hexdigest()[:HASH_DIGITS]}"


def _text_of(user: object) -> str:
    """Refuses None and objects, whose text would make all users one user, or each request a new one."""
    if isinstance(user, str | int | UUID) and not isinstance(user, bool) and user != "":
        return str(user)
    if isinstance(user, float) and math.isfinite(user):
        return str(int(user) if user.is_integer() else user)
    what = repr(user) if isinstance(user, str | bool | float | None) else f"an object of type {type(user).__name__}"
    raise TypeError(f"admit takes a user's id, not {what}; for anonymous callers, pass their address")


def _escape(text: str) -> str:
    text = text.replace("%", "%25").replace("/", "%2F")
    return SURROGATE.sub(lambda surrogate: f"%u{ord(surrogate[0]):04X}", text)


def _without_port(text: str) -> str:
    """Drops the port of an IP address, because a caller gets another port for each connection."""
    match = WITH_PORT.fullmatch(text)
    if match and int(match["port"]) <= PORT_MAX:
        host = match["ipv4"] or match["ipv6"]
        with contextlib.suppress(ValueError):
            (ipaddress.IPv4Address if match["ipv4"] else ipaddress.IPv6Address)(host)
            return host
    return text


def _network_of(text: str) -> str | None:
    """Returns the /64 of a subscriber's IPv6 address, because one subscriber owns all its addresses.

    Other text has no network. That includes ids such as 7::42, and the addresses that NAT64 gives to IPv4 callers."""
    if ":" not in text:
        return None
    try:
        address = ipaddress.IPv6Address(text)
    except ValueError:
        return None
    if address.ipv4_mapped:
        return str(address.ipv4_mapped)
    first_group, next_three_groups = divmod(int(address) >> 64, 1 << 48)
    if first_group < 0x2000 or not next_three_groups:
        return None
    return str(ipaddress.IPv6Network((int(address), 64), strict=False))
