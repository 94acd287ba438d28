"""The tag on a dispensed pack identifies the patient to the dispensing site, and to nobody else."""

import pytest

from client.crypto.sealing import new_private_key
from client.supply.dispensing import TAG_BYTES, patients_of, tag_keys, tag_of
from client.wallets.wallet import new_wallet
from tests.support.randomness import random_bytes

PATIENTS = [f"patient {number}" for number in range(50)]


def site(*keys: bytes) -> tuple[bytes, ...]:
    made = tuple(new_private_key(lambda size, key=key: key[:size]) for key in keys)
    return tag_keys(new_wallet("service", "pharmacy", random_bytes, organization_keys=made))


def test_site_finds_its_patient_even_after_key_replacement() -> None:
    (old,) = site(b"o" * 32)
    keys = site(b"n" * 32, b"o" * 32)
    given = {1: (old, "patient 7"), 2: (old, "patient 7"), 3: (keys[0], "patient 8")}
    events = {it: (tag_of(*given[it], f"urn:{it}"), f"urn:{it}") for it in given}
    assert patients_of(keys, events, PATIENTS) == {it: given[it][1] for it in given}


def test_a_list_from_a_fixed_width_export_matches() -> None:
    (key,) = site(b"o" * 32)
    given = {1: "4711", 2: "4712  "}
    events = {it: (tag_of(key, given[it], f"urn:{it}"), f"urn:{it}") for it in given}
    assert patients_of((key,), events, ["4711  ", "4712  "]) == given


@pytest.mark.guarantee("P25")
def test_other_sites_cannot_resolve_a_tag() -> None:
    (ours,), theirs = site(b"o" * 32), site(b"t" * 32)
    tag = tag_of(ours, "patient 7", "urn:uuid:1")
    assert not patients_of(theirs, {1: (tag, "urn:uuid:1")}, PATIENTS)
    assert not patients_of((ours,), {1: (tag, "urn:uuid:1")}, PATIENTS[:7])
    assert not patients_of((ours,), {1: (tag, "urn:uuid:2")}, PATIENTS)


@pytest.mark.guarantee("P25")
def test_tags_of_one_patient_are_unlinkable() -> None:
    (key,) = site(b"o" * 32)
    first, second = (tag_of(key, "patient 7", each) for each in ("urn:uuid:1", "urn:uuid:2"))
    assert first != second
    assert len(first) == len(second) == TAG_BYTES


def test_name_and_event_id_cannot_collide_with_another_pair() -> None:
    (key,) = site(b"o" * 32)
    assert tag_of(key, "a", "bc") != tag_of(key, "ab", "c")


def test_wallet_without_organization_keys_has_no_tag_key() -> None:
    assert tag_keys(new_wallet("clinician", "pharmacy", random_bytes)) == ()
