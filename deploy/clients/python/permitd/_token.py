"""The token of a client, which may be replaced in its file."""

import contextlib
import re
from pathlib import Path


class Token:
    """A given token, or that of a file. Raises OSError if the file cannot be read, and ValueError if the token is invalid."""

    def __init__(self, token: str | None, file: str | None = None) -> None:
        self._last = _read(Path(file)) if file else _checked(token or "")
        self._file = Path(file).absolute() if file and Path(file).is_file() else None  # reading a pipe again could block
        self.source = file

    def current(self) -> str:
        """The token that the file has now, or the last one if the file is unreadable, invalid or empty."""
        if self._file:
            with contextlib.suppress(OSError, ValueError):
                self._last = _read(self._file) or self._last
        return self._last


def _read(file: Path) -> str:
    """Deleting the NULs and the byte order mark also makes an ASCII token in UTF-16 readable."""
    return _checked(re.sub("^(\ufeff|\ufffd{2})|\0", "", file.read_text("utf-8", errors="replace")))


def _checked(token: str) -> str:
    token = token.strip()
    if re.search("[\0-\x1f\x7f-\x9f\ud800-\udfff\ufffd]", token):
        raise ValueError("invalid token: it must be one line of UTF-8 without control characters")
    return token
