"""The certificate authorities of PERMITD_CA, which may be replaced in their file."""

import contextlib
import ssl
from pathlib import Path


class CAFile:
    """A PEM file. Raises OSError if it has no certificates that can be read."""

    def __init__(self, path: str) -> None:
        self._path = Path(path).absolute()
        self._version = _version_of(self._path)
        self._context: ssl.SSLContext | None = ssl.create_default_context(cafile=path)

    def __getstate__(self) -> dict[str, object]:
        return self.__dict__ | {"_context": None}

    def current(self) -> ssl.SSLContext:
        """Returns a context that trusts what the file has now, or its last valid content."""
        with contextlib.suppress(OSError):
            version = _version_of(self._path)
            if version and self._version and version != self._version:
                self._context = ssl.create_default_context(cafile=self._path)
                self._version = version
        # A context cannot be pickled, so a copy of the client begins without one.
        self._context = self._context or ssl.create_default_context(cafile=self._path)
        return self._context


def _version_of(path: Path) -> tuple[int, int, int] | None:
    """Returns what changes with a file's content, or None for a pipe, where reading again could block."""
    info = path.stat()
    return (info.st_ino, info.st_size, info.st_mtime_ns) if path.is_file() else None
