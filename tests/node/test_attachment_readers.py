"""Every reader of a record's ciphertext obtains it first, because a node may not store it.

In the gateway, `Chain` guarantees this.
"""

import ast
from collections.abc import Iterator
from pathlib import Path

ROOT = Path(__file__).parents[2]
READS = {"read", "read_range", "stream", "open"}
SOURCES = {"attachments", "store"}
"""The names under which code holds an `AttachmentStore`."""
OBTAINED_BY = {
    "node/api/routes/attachments.py:_open": ("get_attachment",),
    "node/api/routes/records.py:_sealed_content": ("_with_content",),
    "node/network/replication.py:_read_response": "peers get only what this node stores",
    "node/blocks/objects.py:_move": "it moves only what this node stores",
    "node/blocks/objects.py:_reconcile": "it checks only what this node stores",
    "node/maintenance/inspection.py:_damaged_contents": "it checks only what this node stores",
}
"""For each function that reads attachments, the functions through which it is reached and that
await `Backend.obtain`, or else the reason why it does not need to."""
Function = ast.FunctionDef | ast.AsyncFunctionDef


def functions(source: str) -> Iterator[Function]:
    for top in ast.parse(source).body:
        members = top.body if isinstance(top, ast.ClassDef) else [top]
        yield from (each for each in members if isinstance(each, Function))


def name_of(node: ast.AST) -> str:
    return str(getattr(node, "attr", getattr(node, "id", "")))


def uses(function: Function) -> set[str]:
    return set(map(name_of, ast.walk(function)))


def reads(function: Function) -> bool:
    return any(
        isinstance(each, ast.Attribute)
        and each.attr in READS
        and (each.attr == "read_range" or name_of(each.value).lstrip("_") in SOURCES)
        for each in ast.walk(function)
    )


def test_every_reader_of_attachments_obtains_them_first() -> None:
    modules = {
        str(path.relative_to(ROOT)): list(functions(path.read_text()))
        for path in (ROOT / "node").rglob("*.py")
    }
    found = {f"{path}:{it.name}" for path, each in modules.items() for it in each if reads(it)}
    assert found == set(OBTAINED_BY), "await Backend.obtain before the read, and list the reader"
    for place, callers in OBTAINED_BY.items():
        path, _, reader = place.partition(":")
        if isinstance(callers, tuple):
            reaching = [each for each in modules[path] if reader in uses(each)]
            reaching = reaching or [each for each in modules[path] if each.name == reader]
            assert tuple(each.name for each in reaching) == callers, place
            assert all("obtain" in uses(each) for each in reaching), place
