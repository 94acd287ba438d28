"""Assigning each record to one of two people who shared a pseudonym."""

from typing import Any

from gateway.fhir.separation import StoredRecord, separate_records, with_new_ids

P, Q = b"p" * 16, b"q" * 16


def held(name: str, transaction: str, kind: str, **more: Any) -> StoredRecord:
    return StoredRecord(
        P + name.encode().ljust(16), transaction.encode(), {"resourceType": kind} | more
    )


def about(patient: StoredRecord | str) -> dict[str, Any]:
    named = patient if isinstance(patient, str) else f"Patient/{patient.record.hex()}"
    return {"subject": {"reference": named}}


FATHER = held("father", "1", "Patient", id="p1")
SON = held("son", "2", "Patient", id="p2")


def names(records: tuple[bytes, ...]) -> set[str]:
    return {each[16:].decode().strip() for each in records}


def test_records_move_with_their_patient() -> None:
    records = [
        FATHER,
        SON,
        held("by id", "3", "Observation", **about(SON)),
        held("by version", "3", "Observation", **about(f"Patient/{SON.record.hex()}/_history/2")),
        held("by own id", "3", "Condition", **about("Patient/p2")),
        held("by urn", "3", "Condition", **about("urn:uuid:p2")),
        held("father's", "2", "Observation", **about(FATHER)),
        held("son's doctor", "2", "Practitioner"),
        held("father's doctor", "1", "Practitioner"),
        held("report", "4", "DocumentReference", **about(SON), content=[{"reference": "Binary/b"}]),
        held("scan", "5", "Binary", id="b"),
        held("whose", "6", "Observation", **about(f"Patient/{P.hex()}")),
    ]
    found = separate_records(records, {SON.record})
    assert names(found.moved) == {
        *("son", "by id", "by version", "by own id", "by urn", "son's doctor", "report", "scan"),
    }
    assert names(found.moved[-1:]) == {"son"}, "the Patient comes last"
    assert names(found.unclear) == {"whose"}


def test_moves_individual_records_alone() -> None:
    wrong = held("wrong", "1", "Observation", **about(FATHER))
    other = held("other", "1", "Observation", **about(FATHER))
    found = separate_records([FATHER, wrong, other], {wrong.record})
    assert (names(found.moved), found.unclear) == ({"wrong"}, ())


def test_id_shared_by_both_patients_decides_nothing() -> None:
    twin = held("twin", "2", "Patient", id="p1")
    unclear = held("unclear", "3", "Observation", **about("Patient/p1"))
    assert names(separate_records([FATHER, twin, unclear], {twin.record}).unclear) == {"unclear"}


def test_rewrites_references_and_nothing_else() -> None:
    old, new = SON.record, Q + b"new".ljust(16)
    text = f"Patient/{old.hex()} of {P.hex()}, not {FATHER.record.hex()} or {old.hex()}0"
    changed = f"Patient/{new.hex()} of {Q.hex()}, not {FATHER.record.hex()} or {old.hex()}0"
    assert with_new_ids(text.encode(), {old: new, P: Q}) == changed.encode()
