"""Turns a user's id into the name of a semaphore. The JavaScript limiter must arrive at the same names.

    anna@example.com   search/anna@example.com
    a/b                search/a%2Fb
    2001:db8::1        search/2001:db8::/64
    10 KB of x         search/xxx…~ and 16 digits of a hash
"""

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

User = str | int | float | UUID


def check_limiter_name(name: object) -> None:
    """Raises TypeError or ValueError unless name can begin the name of each user's semaphore."""
    if not isinstance(name, str) or not name:
        raise TypeError(f'a limiter needs a name such as "search", not {name!r}')
    if UNPRINTABLE.search(name) or len(name.encode()) > LIMITER_BYTES_MAX:
        raise ValueError(f"the name of a limiter must be printable, and have at most {LIMITER_BYTES_MAX} bytes")


def semaphore_of(limiter: str, user: User) -> str:
    """Returns a valid name for any user. Raises TypeError for a value that is no user's id."""
    text = _text_of(user)
    network = _network_of(text) if ":" in text else None
    name = f"{limiter}/{network or text.replace('%', '%25').replace('/', '%2F')}"
    if not UNPRINTABLE.search(name) and len(name.encode()) <= NAME_BYTES_MAX:
        return name

    escaped = SURROGATE.sub("\ufffd", name[len(limiter) + 1 :]).encode()
    start = escaped[: LIMITER_BYTES_MAX - len(limiter.encode())].decode(errors="ignore")
    return f"{limiter}/{UNPRINTABLE.sub('', start)}~{hashlib.sha256(escaped).hexdigest()[:HASH_DIGITS]}"


def _text_of(user: object) -> str:
    """Refuses None and objects, whose text would make all users one user, or each request a new one."""
    if isinstance(user, str | int | UUID) and not isinstance(user, bool) and user != "":
        return str(user)
    if isinstance(user, float) and math.isfinite(user):
        return str(int(user) if user.is_integer() else user)
    what = repr(user) if isinstance(user, str | bool | float | None) else f"an object of type {type(user).__name__}"
    raise TypeError(f"admit takes a user's id, not {what}; for anonymous callers, pass their address")


def _network_of(text: str) -> str | None:
    """Returns the /64 of an IPv6 address, because one subscriber owns all its addresses. Other text has no network."""
    try:
        address = ipaddress.IPv6Address(text)
    except ValueError:
        return None
    return str(address.ipv4_mapped or ipaddress.IPv6Network((int(address), 64), strict=False))
