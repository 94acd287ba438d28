"""`frozen_names.txt` lists the names that signatures, stored data and other programs depend on.

Check each new line against docs/reference/glossary.md. Once a line has been released, changing or
removing it breaks existing networks or clients. A released code that can never occur again moves to
`reserved_names.txt`, and the prefix of a dead table to `ledger/schema/retired.py`.
"""

import ast
import re
from collections.abc import Iterator
from importlib import import_module
from pathlib import Path
from unittest.mock import Mock

import pytest
from msgspec import structs

import medlock
from chain.codec import Record, default_of
from docs.generated.gateway_codes import NAME
from gateway.database import Primary
from gateway.plugin import extension_of
from ledger.rules import TABLES
from node.api.server.app import ROUTES
from node.operator.config import SETTINGS

ROOT = Path(__file__).parents[1]
FROZEN = Path(__file__).with_name("frozen_names.txt")
RESERVED = Path(__file__).with_name("reserved_names.txt")
PACKAGES = (
    "chain",
    "cli",
    "client",
    "consensus",
    "gateway",
    "ledger",
    "node",
    "p2p",
    "storage",
    "supply",
)
STRINGS = {
    "name": NAME,
    "header": re.compile(r"(Medlock|X)-[A-Z][\w-]+"),
    "metric": re.compile(r"medlock_\w+"),
}


def constants(node: ast.AST) -> list[str]:
    return [str(each.value) for each in ast.walk(node) if isinstance(each, ast.Constant)]


def record_line(node: ast.ClassDef) -> str:
    """Lists the fields in order, because the binary encoding depends on that."""
    options = {each.arg: each.value for each in node.keywords}
    renamed = ast.literal_eval(options.get("rename", "{}"))
    fields = [ast.unparse(each.target) for each in node.body if isinstance(each, ast.AnnAssign)]
    name = ast.literal_eval(options["tag"]) if "tag" in options else node.name
    return " ".join([f"record {name}:", *(renamed.get(each, each) for each in fields)])


def default_lines(record: type) -> Iterator[str]:
    """Lists the defaults of `record` and its subclasses, which the binary encoding omits."""
    for each in record.__subclasses__():
        if each.__module__.partition(".")[0] in PACKAGES and each.__module__ != "ledger.additions":
            yield from default_lines(each)
    for field in structs.fields(record):
        if not field.required:
            yield f"default {record.__name__}.{field.name}: {default_of(field)!r}"


def names_in(path: Path) -> Iterator[str]:
    module = ".".join(path.relative_to(ROOT).with_suffix("").parts)
    for node in ast.walk(ast.parse(path.read_text("utf-8"))):
        match node:
            case ast.Constant(str(text)):
                yield from (f"{kind} {text}" for kind, it in STRINGS.items() if it.fullmatch(text))
            case ast.ClassDef(bases=[ast.Name("Record" | "Redacted"), *_]):
                yield record_line(node)
                import_module(module)  # `default_lines` finds only imported records.
            case ast.ClassDef(body=body) if module.startswith("gateway."):
                if any(
                    ast.unparse(it).startswith("name =")
                    for it in body
                    if isinstance(it, ast.Assign)
                ):
                    yield f"consumer {getattr(import_module(module), node.name).name}"
            case ast.Subscript(ast.Name("Literal")):
                if module.startswith(("chain.", "ledger.schema.", "client.models.")):
                    yield f"values {' | '.join(constants(node))}"
            case ast.AnnAssign(ast.Name(name), value=ast.Call(ast.Name("Primary"))):
                yield from migration_lines(getattr(import_module(module), name))
            case ast.Dict(keys) if module.startswith(("cli.", "node.api.")):
                texts = (str(each.value) for each in keys if isinstance(each, ast.Constant))
                yield from (f"key {each}" for each in texts if re.fullmatch("[a-z_]+", each))


def unknown_codes(path: Path) -> set[str]:
    """Lists the codes that the API builds from the kind of thing that it did not find."""
    calls = re.findall(r'(?:not_found\(|or_404\(.*, )"(\w+)", "', path.read_text("utf-8"))
    return {f"name {kind}.unknown" for kind in calls}


def migration_lines(schema: Primary) -> Iterator[str]:
    for number, statement in enumerate(schema.migrations, 1):
        yield f"migration {schema.name} {number}: {' '.join(statement.split())}"


@pytest.mark.gate
def test_the_list_matches_the_code(request: pytest.FixtureRequest) -> None:
    paths = (path for each in PACKAGES for path in (ROOT / each).rglob("*.py"))
    found = {line for path in paths for line in names_in(path)}
    found |= {line for path in (ROOT / "node/api").rglob("*.py") for line in unknown_codes(path)}
    found |= {f"python {name}" for name in medlock.__all__}
    found |= {f"setting {each.toml}" for each in SETTINGS.values()}
    found |= set(default_lines(Record))
    found |= {f"state {each.prefix.decode()}" for each in TABLES.values()}
    found |= {f"route {it.path} {it.method}" for it in (*ROUTES, *extension_of(Mock()).routes)}
    if request.config.getoption("--rewrite-transcripts"):
        FROZEN.write_text("".join(f"{each}\n" for each in sorted(found)), "utf-8")
    assert found == set(FROZEN.read_text("utf-8").splitlines()), (
        "run this file with --rewrite-transcripts, and review the diff of frozen_names.txt"
    )


def test_no_reserved_name_is_reused() -> None:
    reserved = set(RESERVED.read_text("utf-8").splitlines())
    assert not reserved & set(FROZEN.read_text("utf-8").splitlines())
