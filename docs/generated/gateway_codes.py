"""The codes of the FHIR API and of HL7 v2 acknowledgments, with what the gateway says for each."""

import ast
import html
import re
from collections import defaultdict
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import Final

from docs.generated import ROOT, table

SOURCE: Final = "docs/generated/gateway_codes.py"
NAME: Final = re.compile(r"[a-z]\w+\.[a-z][a-z0-9_]+|E\d{3}")
"""Error codes, warnings, action tags, settings and the fields that errors point to."""
FHIR: Final = (
    "chain/exact_json.py",
    "gateway/fhir/**/*.py",
    "gateway/http/fhir/*.py",
    "gateway/repository/**/*.py",
)
HL7V2: Final = ("gateway/hl7v2/*.py",)
_ALWAYS_CODES: Final = ("bundle.", "condition.", "consent.", "fhir.", "hl7v2.", "json.", "patch.")
"""A name with one of these beginnings is a code, even if its sentence is made elsewhere."""


def page() -> Iterator[str]:
    yield "# FHIR and HL7 v2 codes"
    yield "An ellipsis stands for a detail, such as a limit. See also [the ledger's](errors.md)."
    for title, patterns in (("FHIR", FHIR), ("HL7 v2", HL7V2)):
        yield f"## {title}"
        rows = (
            (f"`{code}`", "<br>".join(map(html.escape, sentences)))
            for code, sentences in codes_in(patterns).items()
        )
        yield table("Code | What the gateway says", rows)


def codes_in(patterns: Iterable[str]) -> dict[str, list[str]]:
    """Returns the sentences for each code in the files of `patterns`."""
    found: defaultdict[str, list[str]] = defaultdict(list)
    for pattern in patterns:
        for path in sorted(ROOT.glob(pattern)):
            for code, sentence in _explained(path):
                known = found[code]
                if sentence.strip("…; ") and sentence not in known:
                    known.append(sentence)
    return dict(sorted(found.items()))


def _explained(path: Path) -> Iterator[tuple[str, str]]:
    nodes = ast.walk(ast.parse(path.read_text("utf-8")))
    values: dict[str, ast.expr] = {}
    statements = (node for node in nodes if isinstance(node, ast.stmt | ast.expr))
    for node in sorted(statements, key=lambda node: node.lineno):
        match node:
            case ast.Assign([ast.Name(name)], value) | ast.AnnAssign(ast.Name(name), _, value):
                values[name] = value or ast.Constant(None)
            case ast.Assign([ast.Tuple(names)], ast.Tuple(parts)):
                values |= zip(map(ast.unparse, names), parts, strict=False)
            case ast.Constant(str(text)) if text.startswith(_ALWAYS_CODES) and text[-1] != "_":
                if NAME.fullmatch(text):
                    yield text, ""
            case ast.Call(args=arguments) | ast.Tuple(elts=arguments):
                texts = [_text(values.get(ast.unparse(part), part)) for part in arguments]
                codes = [text for text in texts if NAME.fullmatch(text)]
                sentences = [text for text in texts if " " in text]
                if codes and sentences:
                    yield codes[0], re.sub(" $", " …", sentences[0])


def _text(node: ast.expr) -> str:
    """Returns a string's text, with an ellipsis for each value in it, or "" for anything else."""
    match node:
        case ast.Constant(str(text)):
            return text
        case ast.JoinedStr(parts):
            return "".join(_text(part) or "…" for part in parts)
    return ""
