"""A patient gives a proxy a name, which is an encrypted note that an erasure finds."""

from chain.block import OK
from ledger.access.patient_queries import reader
from ledger.schema.consent import ProxyName
from ledger.schema.record import NOTE
from ledger.state import decoded
from tests.ledger.consent_harness import ANNA, appointment
from tests.ledger.harness import Harness, digest, key, person


def test_only_the_patient_names_their_proxy() -> None:
    harness = Harness()
    harness.register("anna")
    harness.register("ben")
    harness.submit("anna", appointment("carol", new=True), approvals=[("carol", key("carol"))])
    for text in ("Carol", "Aunt Carol"):
        assert harness.submit("anna", ProxyName(person("carol"), digest(text))) == OK
        named = reader(harness.state, ANNA, person("carol"))
        assert named is not None
        assert named.note == digest(text)
        assert NOTE.get(decoded(harness.state), ANNA, named.note) is not None
    for sender, proxy in (("ben", "carol"), ("anna", "doctor-a")):
        renaming = ProxyName(person(proxy), digest("someone else"))
        assert harness.submit(sender, renaming).code == "proxy.not_appointed"
