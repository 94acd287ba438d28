"""Text written by others is printed without letting it control the terminal."""

import ast
import json
import os
import pty
import sys
from pathlib import Path

import click
import pytest
from click.testing import CliRunner

import cli.output
from cli.output import (
    format_time,
    json_option,
    lines,
    print_content,
    print_document,
    print_error,
    print_line,
    print_progress,
    table,
)
from node.operator.errors import InvalidArgument

HOSTILE = "a\x1b[2Jb\x9b2Jc\rd\u202ee\x00f\x7f"


@pytest.mark.parametrize("arguments", [[], ["--json"]])
def test_control_characters_are_never_printed(arguments: list[str]) -> None:
    @click.command()
    @json_option
    def show() -> None:
        print_document({"name": HOSTILE})
        print_document({"name": HOSTILE}, table(("name",), [(HOSTILE,)]))
        print_progress(HOSTILE)
        print_line(HOSTILE)
        for as_json in (False, True):
            print_error(InvalidArgument(HOSTILE), as_json=as_json)

    result = CliRunner().invoke(show, arguments, catch_exceptions=False)
    shown = result.stdout + result.stderr
    assert all(each.isprintable() or each == "\n" for each in shown)
    if arguments:
        assert json.loads(result.stdout.splitlines()[0]) == {"name": HOSTILE}, (
            "escaping preserves the content"
        )


def test_record_on_a_terminal_is_escaped_but_equivalent(monkeypatch: pytest.MonkeyPatch) -> None:
    content = json.dumps({"note": HOSTILE}, ensure_ascii=False).encode()
    master, terminal = pty.openpty()
    with os.fdopen(terminal, "w") as stdout:
        monkeypatch.setattr(sys, "stdout", stdout)
        print_content(content)
        shown = os.read(master, 4_096).decode()
    os.close(master)
    assert shown.removesuffix("\r\n").isprintable()
    assert json.loads(shown) == {"note": HOSTILE}


def test_record_in_a_file_is_byte_exact(capfdbinary: pytest.CaptureFixture[bytes]) -> None:
    content = json.dumps({"note": HOSTILE}, ensure_ascii=False).encode()
    print_content(content)
    assert capfdbinary.readouterr().out == content


def test_all_commands_print_through_one_module() -> None:
    writers = {"print", "click.echo", "click.secho", "sys.stdout.write", "sys.stdout.buffer.write"}
    direct = [
        f"{path.name}:{node.lineno}"
        for path in sorted(Path(cli.output.__file__).parent.rglob("*.py"))
        if path.name != "output.py"
        for node in ast.walk(ast.parse(path.read_text()))
        if isinstance(node, ast.Call) and ast.unparse(node.func) in writers
    ]
    assert direct == []


def test_cell_cannot_fake_a_row() -> None:
    assert len(table(("name",), [("a\nb",)]).splitlines()) == 2
    assert lines({"name": "a\nb", "list": ["a\nb"]}).splitlines() == [
        "name  a b",
        "list  ",
        "  a b",
    ]


def test_every_ledger_timestamp_can_be_formatted() -> None:
    assert format_time(2**63 - 1) == "9999-12-31T23:59:59+00:00"
    assert format_time(1_999) == "1970-01-01T00:00:01+00:00"
