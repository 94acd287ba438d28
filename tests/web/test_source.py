"""Static checks of the web app: translations, types and formatting."""

import json
import re
import subprocess
from collections.abc import Iterable
from graphlib import TopologicalSorter
from typing import Any, get_args

import pytest

from chain.types import Role
from client.models.recalls import Place
from client.models.supply import FindingCode, ScannerFault, StepCode
from client.models.supply_alerts import SupplyAlertKind
from ledger.schema.consortium import Subject
from ledger.schema.supply_fields import QuarantineReason, RecallClass, SuspectReason
from ledger.supply.view_codes import VIEW_CODES
from node.api.alerts.rejections import EVIDENCE, UNANNOUNCED
from node.api.routes.verdict import STEPS
from node.blocks.stall import SENTENCES
from node.health.condition import CODES, Facts, Refused, StuckConsumer, reasons
from node.health.warnings import WARNING_CODES
from supply.view.answers.findings import ATTEMPTS
from web.libraries import STATIC, VENDOR, import_map, npm

SOURCE = "\n".join(
    path.read_text("utf-8")
    for path in STATIC.rglob("*.js")
    if VENDOR not in path.relative_to(STATIC).parts
)


def flat(group: dict[str, Any], prefix: str = "") -> dict[str, str]:
    found = {}
    for name, value in group.items():
        found |= (
            flat(value, f"{prefix}{name}.") if isinstance(value, dict) else {prefix + name: value}
        )
    return found


TEXTS: dict[str, dict[str, str]] = {}
for part in STATIC.glob("locales/*.json"):
    TEXTS.setdefault(part.name.partition(".")[0], {}).update(flat(json.loads(part.read_bytes())))


@pytest.mark.parametrize("language", sorted(TEXTS.keys() - {"en"}))
def test_every_language_has_the_same_keys_and_placeholders(language: str) -> None:
    def values(note_text: dict[str, str]) -> dict[str, set[str]]:
        return {
            key: set(re.findall(r"\{(\w+)\}", text)) - {"count"} for key, text in note_text.items()
        }

    assert values(TEXTS[language]) == values(TEXTS["en"])


def test_every_key_used_in_the_code_is_translated() -> None:
    named = re.findall(r'\bt\(\s*"([^"]+)"', SOURCE)
    named += [f"problems.{code}" for code in re.findall(r'new Problem\(\s*"([^"]+)"', SOURCE)]
    assert [key for key in named if not {key, f"{key}.other"} & TEXTS["en"].keys()] == []


def test_no_text_is_ever_read_as_markup() -> None:
    assert (
        re.findall(r"(?i)innerHTML|outerHTML|insertAdjacentHTML|srcdoc|document\.write", SOURCE)
        == []
    )


def test_no_module_imports_itself_through_others() -> None:
    imports = {}
    for path in STATIC.rglob("*.js"):
        if VENDOR not in path.relative_to(STATIC).parts:
            code = re.sub(r"(?s)/\*\*.*?\*/", "", path.read_text("utf-8"))
            names = re.findall(r'(?:from |import\()"(\.[^"]+)"', code)
            imports[path] = {(path.parent / name).resolve() for name in names}
    assert len(list(TopologicalSorter(imports).static_order())) >= len(imports) > 100


def test_the_import_map_has_every_module_that_a_library_imports() -> None:
    by_name = re.compile(
        r"""^(?:import|export)\b[^;(]*?from ?["']([^."'][^"']*)["']""", re.MULTILINE
    )
    imported = set()
    for path in (STATIC / VENDOR).rglob("*.*js"):
        imported.update(by_name.findall(path.read_text("utf-8")))
    assert imported - json.loads(import_map())["imports"].keys() == set()


@pytest.mark.long
@pytest.mark.gate
def test_types_and_format() -> None:
    done = subprocess.run(
        [*npm(), "run", "check"], cwd=STATIC.parent, capture_output=True, text=True, check=False
    )
    assert done.returncode == 0, done.stdout + done.stderr


ENGLISH = TEXTS["en"]
SUBJECTS = [each.__struct_config__.tag for each in get_args(Subject)]
GROUPS: dict[str, Iterable[str]] = {
    "goods.scan.findings": get_args(FindingCode),
    "goods.scan.faults": get_args(ScannerFault),
    "goods.findings": [
        f"{code}.{part}"
        for code in VIEW_CODES
        for part in ("what", "next")
        if code.startswith("supply.")
    ],
    "goods.conditions": get_args(QuarantineReason) + get_args(SuspectReason),
    "goods.recall.places": get_args(Place),
    "goods.recall.classes": get_args(RecallClass),
    "network.members.roles": get_args(Role),
    "network.subjects": SUBJECTS,
    "network.effects": SUBJECTS,
    "network.reasons": [f"{code}.{part}" for code in CODES for part in ("cause", "fix")],
    "network.warnings": WARNING_CODES,
    "network.alerts": {*ATTEMPTS.values(), *(evidence.kind for evidence in EVIDENCE.values())}
    - {UNANNOUNCED},
    "network.alerts.goods": [each.replace(".", "_") for each in get_args(SupplyAlertKind)],
}


@pytest.mark.parametrize("group", GROUPS)
def test_every_code_is_translated(group: str) -> None:
    assert [code for code in GROUPS[group] if f"{group}.{code}" not in ENGLISH] == []


def test_web_app_and_commands_use_the_same_sentences() -> None:
    assert {code: ENGLISH[f"network.statements.{code}"] for code in SENTENCES} == SENTENCES
    for step in get_args(StepCode):
        assert ENGLISH[f"goods.scan.steps.{step}"] == f"{STEPS[step].capitalize()}."


def test_reasons_include_the_values_for_their_placeholders() -> None:
    facts = Facts(
        3,
        1,
        stalled_s=99,
        clock_ms=20_000,
        refused=Refused(7, "", 0),
        attachments_missing=5,
        stuck=StuckConsumer("grants", 7, 99),
    )
    found = reasons(facts)
    assert len(found) == 6
    for each in found:
        text = ENGLISH[f"network.reasons.{each.code}.cause"]
        assert text.format_map(each.values) != text
