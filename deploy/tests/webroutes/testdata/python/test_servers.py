"""Web servers that cancel a request, end a worker or stop its threads while a limiter holds a permit."""

import contextlib
import os
import signal
import socket
import subprocess
import sys
import types
from pathlib import Path

import permitd
import pytest
from support import PATIENCE, await_equal, in_use
from werkzeug.test import Client


@contextlib.contextmanager
def request_to_gunicorn(directory, *arguments):
    """Starts gunicorn with an application of served.py, and yields the connection of a request whose route runs."""
    paths = [os.path.abspath(path) for path in os.environ["PYTHONPATH"].split(os.pathsep)]
    with socket.create_server(("127.0.0.1", 0)) as listener:
        command = [sys.executable, "-m", "gunicorn", "--no-control-socket", "--timeout", "0", "--chdir", directory]
        command += ["--pythonpath", ",".join([*paths, str(Path(__file__).parent)])]
        command += ["--bind", f"fd://{listener.fileno()}", *arguments]
        with subprocess.Popen(command, pass_fds=[listener.fileno()]) as server:
            try:
                with socket.create_connection(listener.getsockname(), PATIENCE) as caller:
                    caller.sendall(b"GET / HTTP/1.1\r\nHost: localhost\r\n\r\n")
                    await_equal((directory / "started").exists, True)
                    yield caller
            finally:
                (directory / "may_end").touch()
                server.send_signal(signal.SIGTERM)


@pytest.mark.parametrize("app", ["served:fastapi()", "served:django()", "served:django('served.sync_only')"])
def test_a_plain_route_that_is_cancelled_after_a_hang_up_holds_its_permit_until_it_ends(permitd_client, tmp_path, app):
    options = "--worker-class", "asgi", "--asgi-lifespan", "off", "--asgi-disconnect-grace-period", "1"
    with request_to_gunicorn(tmp_path, *options, app) as caller:
        caller.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, bytes([1, 0, 0, 0, 0, 0, 0, 0]))  # This sends a reset.
        caller.close()
        await_equal((tmp_path / "cancelled").exists, True)
        with pytest.raises(permitd.NoPermit):
            permitd_client.acquire("export/anna", wait=0.3)

        (tmp_path / "may_end").touch()
        await_equal(lambda: in_use("export/anna"), 0)


@pytest.mark.parametrize("permitd_definitions", [{"templates": {"export/*": {"limit": 1, "ttl": "10m"}}}])
def test_a_program_that_exits_with_its_response_releases_the_permit(tmp_path):
    """This is a worker under gunicorn's --max-requests. Its library's thread is busy, so the exit comes first."""
    (tmp_path / "may_end").touch()
    program = f"""
import os, permitd._channel, served
os.chdir({str(tmp_path)!r})
permitd._channel.EXIT_TIME_MAX = {PATIENCE}
body = served.wsgi()({{"REQUEST_METHOD": "GET"}}, print)
permitd._loop.background_loop().call_soon_threadsafe(served.time.sleep, 0.2)
body.close()
"""
    paths = os.pathsep.join([os.environ["PYTHONPATH"], str(Path(__file__).parent)])
    subprocess.run([sys.executable, "-c", program], env=os.environ | {"PYTHONPATH": paths}, check=True)

    assert in_use("export/anna") == 0


def test_without_threads_a_request_under_uwsgi_waits_for_its_release(permitd_client, monkeypatch):
    monkeypatch.setitem(sys.modules, "uwsgi", types.SimpleNamespace(has_threads=0))
    monkeypatch.setattr(permitd._channel, "EXIT_TIME_MAX", PATIENCE)
    exports, leases = permitd.Limiter(permitd_client, "export", concurrency=1), []

    def application(environ, start_response):
        leases.append(exports.admit("anna").lease)
        start_response("200 OK", [])
        return [b"ok"]

    Client(permitd.WSGIMiddleware(application)).get("/", buffered=True)

    assert not leases[0]._channel._asked  # The channel forgets a lease when the server has confirmed its release.
