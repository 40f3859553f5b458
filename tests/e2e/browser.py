"""A real browser without a screen, which shows pages of a node."""

import os
import re
import shutil
import socket
import socketserver
import subprocess
import tempfile
import threading

import pytest


def program():
    """The browser, or None."""
    return shutil.which("chromium") or shutil.which("chromium-browser") or shutil.which("google-chrome")


def run(url, *options, name=None, dark=False, size=(1280, 800)):
    """The browser's output. Nothing of it stays: its profile is a folder of its own. `name` resolves to loopback."""
    alias = f"MAP {name} 127.0.0.1, " if name else ""
    profile = tempfile.mkdtemp(prefix="oc-browser-")
    command = [program(), "--headless=new", "--no-sandbox", "--disable-gpu", "--disable-dev-shm-usage", "--no-first-run",
               "--disable-background-networking", "--disable-component-update", "--disable-sync", "--no-proxy-server",
               f"--host-resolver-rules={alias}MAP * ~NOTFOUND, EXCLUDE 127.0.0.1", "--hide-scrollbars",
               f"--user-data-dir={profile}", f"--window-size={size[0]},{size[1]}",
               f"--blink-settings=preferredColorScheme={0 if dark else 1}", *options, url]
    try:
        done = subprocess.run(command, capture_output=True, text=True, timeout=90, env={**os.environ, "HOME": profile})
        assert done.returncode == 0, done.stderr[-2000:]
        return done.stdout
    finally:
        shutil.rmtree(profile, ignore_errors=True)


def text_of(url, virtual_ms=4000):
    """The document as it is after its scripts have run for a while."""
    return run(url, f"--virtual-time-budget={virtual_ms}", "--dump-dom")


def picture(url, path, size, dark=False, virtual_ms=4000):
    run(url, f"--virtual-time-budget={virtual_ms}", f"--screenshot={path}", dark=dark, size=size)


def result_of(script, name, rebind_to=None):
    """Runs the body of an async function in a page of the host `name`, and returns its result. With `rebind_to`, the page's
    own requests reach that port unchanged, as after DNS rebinding."""
    if program() is None:
        pytest.fail("no browser is installed: tools/deps browser")
    page = f"<body><script>(async () => {{{script}}})().then(text => document.title = text)</script>".encode()

    class Site(socketserver.BaseRequestHandler):
        def handle(self):
            request = self.request.recv(65536)
            if request.startswith(b"GET / ") or not rebind_to:
                self.request.sendall(b"HTTP/1.0 200 OK\r\nContent-Type: text/html\r\n\r\n" + page)
            elif request:
                with socket.create_connection(("127.0.0.1", rebind_to), timeout=60) as server:
                    server.sendall(request.replace(b"Connection: keep-alive", b"Connection: close"))
                    while answer := server.recv(65536):
                        self.request.sendall(answer)

    with socketserver.ThreadingTCPServer(("127.0.0.1", 0), Site) as site:
        threading.Thread(target=site.serve_forever).start()
        try:
            shown = run(f"http://{name}:{site.server_address[1]}/", "--virtual-time-budget=20000", "--dump-dom", name=name)
        finally:
            site.shutdown()
    return re.search("<title>(.*)</title>", shown)[1]
