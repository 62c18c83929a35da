"""The headers for a sign-in proxy. No error quotes them, since any part of a malformed header may be a secret."""

import re
from collections.abc import Iterable

NAME = re.compile(r"[\w!#$%&'*+.^`|~-]+", re.ASCII)
VALUE = re.compile(r"[ -~]+")
OWN_NAME = re.compile(r"accept|connection|expect|host|transfer-encoding|upgrade|(content|sec-websocket)-.*")
CHECK_PROXY = (
    "check the URL, and pass the headers that a sign-in proxy needs, as with PERMITD_HEADERS, one header on each line"
)


def split_headers(text: str) -> list[tuple[str, str]]:
    """Splits PERMITD_HEADERS, which has one "Name: value" on each line."""
    lines = [line.strip().partition(":") for line in text.removeprefix("\ufeff").split("\n") if line.strip()]
    return [(name, value) for name, _, value in lines]


def checked_headers(pairs: Iterable[tuple[str, str]], has_token: bool) -> dict[str, str]:
    """Returns the headers by their names in lower case. Raises ValueError for one that cannot be sent."""
    headers: dict[str, str] = {}
    for number, (name, value) in enumerate(pairs, 1):
        if not (NAME.fullmatch(name) and isinstance(value, str) and VALUE.fullmatch(value.strip())):
            raise ValueError(f'invalid header number {number}: it needs a name and a value in ASCII, as in the line "Name: value"')
        key = name.lower()
        if OWN_NAME.fullmatch(key) or key in headers or (has_token and key == "authorization"):
            raise ValueError(f"invalid header number {number}: the client already sends a header of that name")
        headers[key] = value.strip()
    return headers
