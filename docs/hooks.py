"""MkDocs hooks that generate the reference pages from the code and include top-level documents."""

import ast
import inspect
import re
from collections import defaultdict
from collections.abc import Iterable, Iterator
from itertools import pairwise
from pathlib import Path
from typing import Final

import click
from mkdocs.config.defaults import MkDocsConfig
from mkdocs.structure.files import File, Files

from chain.genesis import FIXED_PARAMETERS, PARAMETER_RANGES
from cli.main import cli, walk
from ledger.codes import INVALID, REJECTIONS
from ledger.rules import RULES, TABLES
from ledger.senders import Senders
from node.operator.config import SETTINGS
from node.operator.errors import ERRORS

ROOT: Final = Path(__file__).parents[1]
LINKS: Final = {
    "](../SECURITY.md": "](security.md",
    "](../CHANGELOG.md": "](changelog.md",
    "](../configs/node.toml": "](reference/settings.md",
    "](docs/": "](",
}
"""Links that work in the repository, and their equivalents on the site."""
NUMBERED_PAGES: Final = ("guarantees.md", "hardening.md", "privacy.md", "compliance.md")
NUMBER: Final = r"\b[GLHPC][1-9]\d*\b"
LABEL: Final = re.compile(rf"\*\*({NUMBER})\*\*")
"""The number at the start of a statement."""


def on_files(files: Files, config: MkDocsConfig) -> Files:
    """Adds the generated pages to the site."""
    for page in (commands, settings, errors, actions, state, evidence):
        text = "\n\n".join(page())
        files.append(File.generated(config, f"reference/{page.__name__}.md", content=text))
    for name in ("SECURITY.md", "CHANGELOG.md"):
        files.append(File.generated(config, name.lower(), abs_src_path=str(ROOT / name)))
    return files


def on_page_markdown(markdown: str, **_: object) -> str:
    """Rewrites repository links for the site, and links each numbered statement to its tests."""
    for in_repository, on_site in LINKS.items():
        markdown = markdown.replace(in_repository, on_site)
    return LABEL.sub(r'<a id="\1"></a>[**\1**](reference/evidence.md#\1)', markdown)


def table(titles: str, rows: Iterable[Iterable[object]]) -> str:
    """Returns a Markdown table. `titles` separates the column titles with `|`."""
    cells = ((" ".join(str(cell).replace("|", r"\|").split()) for cell in row) for row in rows)
    lines = [titles, re.sub(r"[^|]+", "---", titles), *map(" | ".join, cells)]
    return "\n".join(f"| {line} |" for line in lines)


def commands() -> Iterator[str]:
    yield "# Commands"
    for path, command in (((), cli), *walk(cli)):
        name = " ".join(("medlock", *path))
        yield f"{'#' * max(2, len(path) + 1)} {name}"
        yield f"```text\n{command.get_help(click.Context(command, info_name=name))}\n```"


def settings() -> Iterator[str]:
    yield "# Settings"
    yield "## Node settings"
    yield "A node reads these settings from `node.toml`. The example below shows the defaults."
    yield table(
        "Setting | Description | Needs a restart",
        ((f"`{s.toml}`", s.description, "no" if s.reloads else "yes") for s in SETTINGS.values()),
    )
    yield "## Example node.toml"
    yield f"```toml\n{(ROOT / 'configs' / 'node.toml').read_text('utf-8')}```"
    yield "## Consortium parameters"
    yield "The genesis file sets these values for all members, and a vote can change them."
    yield table(
        "Parameter | Minimum | Maximum | Description",
        ((f"`{name}`", *allowed) for name, allowed in PARAMETER_RANGES.items()),
    )
    yield "Only the genesis file sets these switches, to 0 or 1."
    yield table(
        "Parameter | If it is 1", ((f"`{name}`", it) for name, it in FIXED_PARAMETERS.items())
    )


def errors() -> Iterator[str]:
    yield "# Error codes"
    yield "## Command errors"
    yield "With `--json`, a command prints an `error` object to stderr, with one of these numbers."
    yield "Scripts should use its `code` and `field`, which are the API's if a request failed."
    for number, error in sorted(ERRORS.items()):
        yield f"### {number}: {error.cause}"
        yield f"Default code: `{error.code}`. Exit status: {error.kind.exit_code}."
        details = f"- Reason: {error.why}\n- Fix: {error.fix}"
        yield details.replace("<", "&lt;")  # Markdown would treat <principal> as an HTML tag.
    for title, meaning, codes in (
        ("Rejected transactions", "The transaction violates a rule and has no effect.", REJECTIONS),
        ("Invalid transactions", "No block may contain the transaction.", INVALID),
    ):
        yield f"## {title}\n\n{meaning}"
        yield table("Code | Cause | Fix", ((f"`{code}`", *codes[code]) for code in sorted(codes)))


def actions() -> Iterator[str]:
    yield "# Ledger actions"
    yield "A transaction contains one or more actions. See [The ledger](../ledger.md)."
    for kind, rule in sorted(RULES.items(), key=lambda row: str(row[0].__struct_config__.tag)):
        weight = f"{rule.weight}{' plus a variable part' if rule.more else ''}"
        fields = ", ".join(f"`{name}`" for name in kind.__struct_fields__)
        yield f"## {kind.__struct_config__.tag}\n\n{inspect.getdoc(kind)}"
        senders = ", ".join(str(each.name).lower() for each in rule.senders & ~Senders.LEASED)
        keys = "wallet or leased" if Senders.LEASED in rule.senders else "wallet only"
        yield f"- Kinds of sender: {senders}\n- Signing key: {keys}"
        yield f"- Fields: {fields}\n- Lane: {rule.lane.name.lower()}\n- Weight: {weight}"


def state() -> Iterator[str]:
    # Python discards the docstrings of variables, so they are read from the source.
    descriptions = {
        ast.unparse(declaration.target): ast.literal_eval(docstring.value)
        for path in (ROOT / "ledger" / "schema").glob("*.py")
        for declaration, docstring in pairwise(ast.parse(path.read_text("utf-8")).body)
        if isinstance(declaration, ast.AnnAssign) and isinstance(docstring, ast.Expr)
    }
    yield "# State keys"
    yield "A key is a prefix followed by its parts. See [The ledger](../ledger.md#state)."
    rows = (
        (f"`{t.prefix.decode()}`", ", ".join(part[0] for part in t.parts), descriptions[name])
        for name, t in TABLES.items()
    )
    yield table("Prefix | Parts | Description", sorted(rows))


def evidence() -> Iterator[str]:
    yield "# Evidence"
    yield "These tests check each numbered statement. Run one with `scripts/test all FILE::NAME`."
    tests = marked_tests()
    for page in NUMBERED_PAGES:
        title, _, text = (ROOT / "docs" / page).read_text("utf-8").partition("\n")
        yield f"#{title}"
        for number in LABEL.findall(text):
            yield f'#### <a id="{number}"></a>[{number}](../{page}#{number})'
            yield "\n".join(f"- `{test}`" for test in tests[number])


def marked_tests() -> dict[str, dict[str, str]]:
    """Returns the source code of the tests for each number, by test ID. Collecting them with pytest
    is much slower."""
    tests: defaultdict[str, dict[str, str]] = defaultdict(dict)
    for path in sorted(ROOT.glob("tests/**/test_*.py")):
        text = path.read_text("utf-8")
        if "mark.guarantee" not in text:
            continue
        lines = text.splitlines()
        for name, test in _functions(ast.parse(text), str(path.relative_to(ROOT))):
            for mark in map(ast.unparse, test.decorator_list):
                if mark.startswith("pytest.mark.guarantee("):
                    for number in re.findall(r"'(\w+)'", mark):
                        tests[number][name] = "\n".join(lines[test.lineno - 1 : test.end_lineno])
    return dict(tests)


def _functions(
    scope: ast.Module | ast.ClassDef, prefix: str
) -> Iterator[tuple[str, ast.FunctionDef | ast.AsyncFunctionDef]]:
    for each in scope.body:
        if isinstance(each, ast.ClassDef):
            yield from _functions(each, f"{prefix}::{each.name}")
        elif isinstance(each, ast.FunctionDef | ast.AsyncFunctionDef):
            yield f"{prefix}::{each.name}", each
