"""The `gateway.database` setting."""

import json
from pathlib import Path

import pytest

from node.operator.directory import Directory
from tests.cli.terminal import Terminal


@pytest.fixture
def terminal(capsys: pytest.CaptureFixture[str]) -> Terminal:
    return Terminal(capsys)


def configure(node: Path, url: object) -> None:
    (node / "node.toml").write_text("" if url is None else f"gateway.database = {json.dumps(url)}")


@pytest.mark.parametrize(
    ("url", "shown"),
    [
        ("postgresql://me:canary@db:5432/medlock", "postgresql://db:5432/medlock"),
        ("postgres://a,[::1]:1/x?password=canary&sslmode=require", "postgresql://a,[::1]:1/x"),
        ("postgresql://me:x@canary@db/medlock", None),
        ("postgresql://me:1/canary@db/medlock", None),
        ("postgresql://me:canary/medlock", None),
        ("mysql://me:canary@db/medlock", None),
        ("host=db password=canary", None),
        (["canary"], None),
    ],
)
def test_database_password_is_never_shown(
    tmp_path: Path, terminal: Terminal, url: object, shown: str | None
) -> None:
    configure(tmp_path, url)
    path = tmp_path / "node.toml"
    reply = terminal.run("config", "show", "--file", path, "--json")
    for each in (reply, terminal.run("config", "show", "--file", path)):
        assert "canary" not in each.out + each.err
    if shown is None:
        assert "E004" in reply.out + reply.err
    else:
        assert json.loads(reply.out)["gateway.database"] == shown
        assert "canary" not in repr(Directory(tmp_path).load_config({}, {}))
