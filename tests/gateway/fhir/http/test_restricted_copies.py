"""A restriction covers a record's parts and copies, whether it comes before or after them."""

import asyncio
from typing import Any

import pytest

from chain.exact_json import canonical
from gateway.fhir.meta import without_server_elements
from gateway.fhir.names import CATEGORY
from gateway.records.writing import Destination
from ledger import queries
from ledger.ids import new_case_id, owner_of, restricted_category
from ledger.schema.care import HoldPlace
from tests.gateway.fhir.http.categorized import label, liz_of, located, patch, record_of
from tests.gateway.fhir.http.subjects import about, entry, to, write
from tests.gateway.http.harness import Harness, transaction

R = label("R")
NOTE, REPORT, RESULT = "DocumentReference", "DiagnosticReport", "Observation"


def appends(note: str) -> dict[str, Any]:
    return {"relatesTo": [{"code": "appends", "target": to(note)}]}


def replaces(document: str) -> dict[str, Any]:
    return {"relatesTo": [{"code": "replaces", "targetReference": to(document)}]}


def derived_from(source: str) -> dict[str, Any]:
    return {"derivedFrom": [to(source)]}


def has_members(*members: str) -> dict[str, Any]:
    return {"hasMember": [to(member) for member in members]}


def lists(*results: str) -> dict[str, Any]:
    return {"result": [to(result) for result in results], "conclusion": "Reactive"}


LINKS = [
    (NOTE, appends, NOTE),
    ("Composition", replaces, "Composition"),
    (RESULT, derived_from, RESULT),
    (RESULT, derived_from, "QuestionnaireResponse"),
    (RESULT, has_members, RESULT),
    (REPORT, lists, RESULT),
]


def readable(harness: Harness, *references: str) -> list[str]:
    """Returns those `references` of which any version is outside the restricted category."""
    found = []
    for reference in references:
        record = record_of(reference)
        versions = queries.record_versions(harness.solo.store.state, record, 100)
        categories = {version.content.category for version in versions if version.content}
        if categories != {restricted_category(owner_of(record))}:
            found.append(reference)
    return found


def put(reference: str, resource: Any) -> dict[str, Any]:
    resource = resource | {"id": reference.partition("/")[2]}
    return {"resource": resource, "request": {"method": "PUT", "url": reference}}


async def transact(harness: Harness, *entries: Any) -> list[str]:
    bundle = {"resourceType": "Bundle", "type": "transaction", "entry": list(entries)}
    reply = await harness.a.post("", bundle)
    assert reply.status == 200, reply.body
    places = (answer["response"].get("location", "") for answer in reply.document["entry"])
    return [place.partition("/_history")[0] for place in places]


@pytest.mark.parametrize(("kind", "link", "source_kind"), LINKS)
async def test_copy_is_restricted_with_its_source(
    harness: Harness, kind: str, link: Any, source_kind: str
) -> None:
    _, wallet, liz = await liz_of(harness)
    labeled = about(source_kind, liz, meta=R)
    together = await write(harness, about(kind, liz, **link(entry(1))), labeled)
    (later,) = await write(harness, about(kind, liz, **link(f"{together[1]}/_history/1")))
    source, earlier = await write(
        harness, about(source_kind, liz), about(kind, liz, **link(entry(0)))
    )
    await harness.grant(wallet)
    assert (await harness.b.get(f"/{earlier}")).status == 200
    await patch(harness, source, meta=R)
    assert readable(harness, *together, later, source, earlier) == []
    for path in (together[0], later, earlier, f"{earlier}/_history/1"):
        assert (await harness.b.get(f"/{path}")).status == 404, path


@pytest.mark.parametrize("meta", [R, {"tag": [{"system": CATEGORY, "code": "restricted"}]}])
@pytest.mark.parametrize("is_later", [False, True])
async def test_labeled_report_restricts_its_panels_results_and_their_copies(
    harness: Harness, meta: Any, is_later: bool
) -> None:
    _, wallet, liz = await liz_of(harness)
    result, panel, score, *rest = await write(
        harness,
        about(RESULT, liz),
        about(RESULT, liz, **has_members(entry(0))),
        about(RESULT, liz, **derived_from(entry(0))),
        about(REPORT, liz, **lists(entry(1)), **({} if is_later else {"meta": meta})),
    )
    if is_later:
        await patch(harness, rest[0], meta=meta)
    (added,) = await write(harness, about(RESULT, liz))
    await transact(harness, put(panel, about(RESULT, liz, **has_members(result, added))))
    assert readable(harness, result, panel, score, added, *rest) == []
    await harness.grant(wallet)
    assert (await harness.b.get(f"/{result}")).status == 404


async def test_restriction_follows_nothing_else(harness: Harness) -> None:
    _, wallet, liz = await liz_of(harness)
    hiv, sodium, report, diagnosis, prescription, original, addendum = await write(
        harness,
        about(RESULT, liz, **derived_from(entry(5))),
        about(RESULT, liz),
        about(REPORT, liz, **lists(entry(0), entry(1))),
        about("Condition", liz),
        about("MedicationRequest", liz, reasonReference=[to(entry(3)), to(entry(0))]),
        about(NOTE, liz),
        about(NOTE, liz, **appends(entry(5))),
    )
    for reference in (hiv, diagnosis, addendum):
        await patch(harness, reference, meta=R)
    (potassium,) = await write(harness, about(RESULT, liz))
    await patch(harness, report, **lists(hiv, sodium, potassium))
    ordinary = [sodium, potassium, prescription, original]
    assert readable(harness, report, *ordinary) == ordinary
    await harness.grant(wallet)
    for reference in ordinary:
        assert (await harness.b.get(f"/{reference}")).status == 200


async def test_later_label_moves_the_files_and_provenance_of_copies(harness: Harness) -> None:
    _, _, liz = await liz_of(harness)
    attached = {"content": [{"attachment": {"url": entry(3)}}]}
    provenance = {
        "resourceType": "Provenance",
        "target": [to(entry(2))],
        "recorded": "2020-01-01T00:00:00Z",
        "agent": [{"who": {"display": "A Clinic"}}],
    }
    note, *copies = await write(
        harness,
        about(NOTE, liz),
        about(NOTE, liz, **appends(entry(0))),
        about(NOTE, liz, **appends(entry(1)), **attached),
        about("Binary", liz),
        provenance,
    )
    await patch(harness, note, meta=R)
    assert readable(harness, *copies) == []


async def test_label_reaches_a_new_copy_through_a_stored_result(harness: Harness) -> None:
    _, _, liz = await liz_of(harness)
    result, report, withdrawn = await write(
        harness,
        about(RESULT, liz),
        about(REPORT, liz, **lists(entry(0))),
        about(RESULT, liz, **derived_from(entry(0))),
    )
    score = about(RESULT, liz, **derived_from(result))
    written = await transact(
        harness,
        {"resource": score, "request": {"method": "POST", "url": RESULT}},
        put(report, about(REPORT, liz, meta=R, **lists(result))),
        {"request": {"method": "DELETE", "url": withdrawn}},
    )
    assert readable(harness, result, *written[:2]) == []


@pytest.mark.parametrize("labeled", ["report", "bundle"])
async def test_report_keeps_its_label_for_later_results(harness: Harness, labeled: str) -> None:
    _, _, liz = await liz_of(harness)
    if labeled == "report":
        bundle = transaction(about(REPORT, liz, meta=R))
    else:
        bundle = transaction(about(REPORT, liz)) | {"meta": R}
    (answer,) = (await harness.a.post("", bundle)).document["entry"]
    report = answer["response"]["location"].partition("/_history")[0]
    for _ in range(2):
        (result,) = await write(harness, about(RESULT, liz))
        await transact(harness, put(report, about(REPORT, liz, **lists(result))))
        assert readable(harness, result) == []


async def restrict_alone(harness: Harness, reference: str) -> None:
    """Labels a record without moving its copies, as 0.1.0rc2 did."""
    record = record_of(reference)
    stored = (await harness.a.get(f"/{reference}")).document
    content = canonical(without_server_elements(stored) | {"meta": R})
    hidden = Destination(owner_of(record), restricted_category(owner_of(record)))
    await harness.a.gateway.resources.writer.write(
        [hidden],
        lambda draft: draft.amend(hidden, record, 2, content),
        actor=harness.a.staff["clinician"].principal,
    )
    await harness.a.gateway.resources.index_status.wait_until_current()


@pytest.mark.parametrize("is_held", [False, True])
@pytest.mark.parametrize("kind", [NOTE, REPORT])
async def test_unchanged_update_moves_the_copies_that_an_earlier_release_left(
    harness: Harness, kind: str, is_held: bool
) -> None:
    pseudonym, _, liz = await liz_of(harness)
    if kind == NOTE:
        resources = about(NOTE, liz), about(NOTE, liz, **appends(entry(0)))
    else:
        resources = about(REPORT, liz, **lists(entry(1))), about(RESULT, liz)
    source, copy = await write(harness, *resources)
    await restrict_alone(harness, source)
    if is_held:
        officer = harness.a.staff["administrator"]
        hold = new_case_id(pseudonym, b"h" * 16, officer.principal)
        await harness.submit(officer, HoldPlace(hold, None, None))
    stored = (await harness.a.get(f"/{source}")).document
    for _ in range(2):
        reply = await harness.a.put(f"/{source}", stored)
        assert (reply.status, reply.document["meta"]["versionId"]) == (200, "2")
        assert (await harness.a.get(f"/{copy}")).document["meta"]["versionId"] == "2"
    assert readable(harness, copy) == ([copy] if is_held else [])


@pytest.mark.parametrize("is_conditional", [False, True])
@pytest.mark.parametrize(("kind", "link", "source_kind"), [LINKS[0], LINKS[3], LINKS[5]])
async def test_copy_that_arrives_during_a_restriction_follows_it(
    harness: Harness, kind: str, link: Any, source_kind: str, is_conditional: bool
) -> None:
    _, _, liz = await liz_of(harness)
    for turn in range(2):
        number: Any = {"system": "urn:example:records", "value": str(turn)}
        if source_kind != "QuestionnaireResponse":
            number = [number]
        resource = about(source_kind, liz, identifier=number)
        (source,) = await write(harness, resource)
        name = source
        if is_conditional:
            name = f"{source_kind}?identifier=urn:example:records|{turn}"
        writes = [
            harness.a.put(f"/{name}", resource | {"id": source.partition("/")[2], "meta": R}),
            harness.a.post(f"/{kind}", about(kind, liz, **link(source))),
        ]
        replies = await asyncio.gather(*(writes if turn else reversed(writes)))
        assert readable(harness, *map(located, replies)) == []


async def test_result_that_is_updated_during_its_reports_restriction_follows_it(
    harness: Harness,
) -> None:
    _, _, liz = await liz_of(harness)
    for turn in range(2):
        result, report = await write(
            harness, about(RESULT, liz), about(REPORT, liz, **lists(entry(0)))
        )
        writes = [
            transact(harness, put(report, about(REPORT, liz, meta=R, **lists(result)))),
            transact(harness, put(result, about(RESULT, liz, status="amended"))),
        ]
        await asyncio.gather(*(writes if turn else reversed(writes)))
        assert readable(harness, result, report) == []


@pytest.mark.parametrize("kind", [NOTE, "Composition"])
async def test_addendum_may_name_its_document_by_identifier(harness: Harness, kind: str) -> None:
    _, _, liz = await liz_of(harness)

    def document(value: str, **more: Any) -> Any:
        element = "masterIdentifier" if kind == NOTE else "identifier"
        return about(kind, liz, **{element: {"system": "urn:notes", "value": value}}, **more)

    def addendum(value: str, system: str = "urn:notes") -> Any:
        number = {"system": system, "value": value}
        target = (
            {"target": {"identifier": number}} if kind == NOTE else {"targetIdentifier": number}
        )
        return about(kind, liz, relatesTo=[{"code": "appends", **target}])

    first = await write(harness, addendum("1"))
    together = await write(harness, addendum("1"), document("1", meta=R))
    later = await write(harness, addendum("1"))
    unrelated = await write(harness, addendum("1", "urn:other"), addendum("2", "urn:other"))
    original, earlier = await write(harness, document("2"), addendum("2"))
    await patch(harness, original, meta=R)
    assert readable(harness, *first, *together, *later, earlier, *unrelated) == unrelated
