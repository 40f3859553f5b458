"""A page in a real browser at an exact width, driven through the DevTools protocol on a pipe."""

import base64
import contextlib
import json
import os
import select
import shutil
import signal
import subprocess
import tempfile
from pathlib import Path

DEADLINE_S = 90
FLAGS = [
    *("--headless=new", "--no-sandbox", "--disable-gpu", "--disable-dev-shm-usage"),
    *("--no-first-run", "--disable-background-networking", "--disable-component-update"),
    *("--disable-sync", "--no-proxy-server", "--hide-scrollbars", "--remote-debugging-pipe"),
]
# The elements that stick out of the window or of their section, or whose text does.
OVERFLOWING = """[...document.querySelectorAll("body *:not(thead, thead *, svg *)")].filter((e) => {
  const edge = (e.parentElement.closest("section") || document.body).getBoundingClientRect().right;
  return e.getBoundingClientRect().right > edge || e.scrollWidth > e.clientWidth + 1;
}).map((e) => e.id || e.tagName)"""


class Page(contextlib.ExitStack):
    def __init__(self, url, width):
        super().__init__()
        self._url, self._width = url, width
        self._received, self._calls, self._session = b"", 0, {}

    def __enter__(self):
        try:
            self._start()
            target = self._call("Target.createTarget", url="about:blank")
            self._session = self._call("Target.attachToTarget", flatten=True, **target)
            self.resize(self._width)
            self._call("Page.navigate", url=self._url)
        except BaseException:
            self.close()
            raise
        return self

    def _start(self):
        program = shutil.which("chromium") or shutil.which("chromium-browser")
        program = program or shutil.which("google-chrome")
        assert program, "no browser is installed: tools/deps browser"
        profile = self.enter_context(tempfile.TemporaryDirectory(ignore_cleanup_errors=True))
        host = self._url.split("/")[2].rsplit(":", 1)[0]
        flags = [
            f"--user-data-dir={profile}",
            f"--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE {host}",
        ]
        # The browser reads commands from descriptor 3, and answers on 4.
        command = ["sh", "-c", 'exec "$@" 3<&0 4>&1 >/dev/null 2>&1', "-", program, *FLAGS, *flags]
        self._process = self.enter_context(
            subprocess.Popen(
                command,
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                # A killed browser leaves its socket in the temporary folder.
                env={**os.environ, "HOME": profile, "TMPDIR": profile},
                start_new_session=True,
            )
        )
        self.callback(os.killpg, self._process.pid, signal.SIGKILL)

    def _call(self, method, **params):
        self._calls += 1
        request = {"id": self._calls, "method": method, "params": params, **self._session}
        self._process.stdin.write(json.dumps(request).encode() + b"\0")
        self._process.stdin.flush()
        while True:
            while b"\0" not in self._received:
                assert select.select([self._process.stdout], [], [], DEADLINE_S)[0], method
                more = os.read(self._process.stdout.fileno(), 1 << 20)
                assert more, "the browser has exited"
                self._received += more
            message, self._received = self._received.split(b"\0", 1)
            reply = json.loads(message)
            if reply.get("id") == self._calls:
                assert "error" not in reply, reply
                return reply["result"]

    def resize(self, width):
        size = {"width": width, "height": 800, "deviceScaleFactor": 1, "mobile": False}
        self._call("Emulation.setDeviceMetricsOverride", **size)

    def evaluate(self, expression):
        reply = self._call("Runtime.evaluate", expression=expression, returnByValue=True)
        assert "exceptionDetails" not in reply, reply
        return reply["result"].get("value")

    def text(self, selector="body"):
        """What a user sees there, with single spaces."""
        shown = self.evaluate(f"document.querySelector({json.dumps(selector)})?.innerText")
        return " ".join((shown or "").split())

    def overflowing(self):
        return self.evaluate(OVERFLOWING)

    def picture(self, path):
        size = self._call("Page.getLayoutMetrics")["cssContentSize"]
        whole = {"clip": {**size, "scale": 1}, "captureBeyondViewport": True}
        Path(path).write_bytes(
            base64.b64decode(self._call("Page.captureScreenshot", **whole)["data"])
        )
