"""The rules by which both daemons take a changed token file without a signal."""

from collections.abc import Callable
from pathlib import Path

from launch import Launcher


class MountedSecret:
    """A file that changes as in a Kubernetes Secret: a link to its folder is swapped."""

    def __init__(self, directory: Path, text: str):
        self.path, self._count = directory / "tokens", 0
        self.path.symlink_to("..data/tokens")
        self.publish(text)

    def publish(self, text: str) -> None:
        self._count += 1
        folder = self.path.with_name(f"..version{self._count}")
        folder.mkdir()
        (folder / "tokens").write_text(text)
        link = self.path.with_name("..data_tmp")
        link.symlink_to(folder.name)
        link.rename(self.path.with_name("..data"))


def check_reloads(server: Launcher, secret: MountedSecret, status: Callable[[str], int]) -> None:
    """The file has the token "first". `status` is that of a request that needs full rights."""
    secret.publish("second\nscoped metrics\n")
    server.wait_until(lambda: status("first") == 401, "the first token to end")
    assert (status("second"), status("scoped")) == (200, 403)
    for text, reason in ("", "holds no token"), ("third wirte\n", "no valid token in line 1"):
        secret.path.write_text(text)
        server.wait_until(lambda reason=reason: reason in server.log(), reason)
        assert (status("second"), status("third")) == (200, 401)
    secret.path.write_text("third\n")
    server.wait_until(lambda: status("third") == 200, "the third token")
    assert server.log().count("no valid token in line 1") == 1
