"""Tests that all forms of a CBV term normalize to one and that custom terms are unchanged."""

import pytest

from chain.errors import InvalidMessage
from supply.epcis.vocabulary import (
    BIZ_STEPS,
    BIZ_TRANSACTION_TYPES,
    COMPONENTS,
    DISPOSITIONS,
    ERROR_REASONS,
    MEASUREMENT_TYPES,
    SENSOR_ALERTS,
    SOURCE_DESTINATION_TYPES,
    Vocabulary,
)

CBV = (
    (BIZ_STEPS, "bizstep", "BizStep"),
    (DISPOSITIONS, "disp", "Disp"),
    (BIZ_TRANSACTION_TYPES, "btt", "BTT"),
    (SOURCE_DESTINATION_TYPES, "sdt", "SDT"),
    (ERROR_REASONS, "er", "ER"),
    (COMPONENTS, "comp", "Comp"),
)


@pytest.mark.parametrize(("vocabulary", "urn", "web"), CBV)
def test_normalizes_every_form_of_every_term(vocabulary: Vocabulary, urn: str, web: str) -> None:
    for word in vocabulary.words:
        forms = (
            word,
            f"urn:epcglobal:cbv:{urn}:{word}",
            f"https://ref.gs1.org/cbv/{web}-{word}",
            f"http://ref.gs1.org/cbv/{web}-{word}",
            f"cbv:{web}-{word}",
        )
        assert {vocabulary.normalize(form) for form in forms} == {word}
        assert vocabulary.web_uri(word) == forms[2]


@pytest.mark.parametrize("vocabulary", [MEASUREMENT_TYPES, SENSOR_ALERTS])
def test_normalizes_web_vocabulary_terms(vocabulary: Vocabulary) -> None:
    for word in vocabulary.words:
        for start in ("", "gs1:", "https://gs1.org/voc/", "https://ref.gs1.org/voc/"):
            assert vocabulary.normalize(start + word) == word


def test_vocabularies_have_the_standard_sizes() -> None:
    counts = [len(vocabulary.words) for vocabulary, _, _ in CBV]
    assert counts == [41, 33, 13, 3, 2, 14]


@pytest.mark.parametrize("text", ["https://acme.example/step/tasting", "ex:tasting", "urn:acme:s"])
def test_custom_terms_are_unchanged(text: str) -> None:
    assert BIZ_STEPS.normalize(text) == text == BIZ_STEPS.web_uri(text)


@pytest.mark.parametrize(
    ("text", "code"),
    [
        ("sipping", "vocabulary.unknown_word"),
        ("Shipping", "vocabulary.unknown_word"),
        ("urn:epcglobal:cbv:bizstep:sipping", "vocabulary.unknown_word"),
        ("https://ref.gs1.org/cbv/BizStep-sipping", "vocabulary.unknown_word"),
        ("cbv:BizStep-", "vocabulary.unknown_word"),
        ("in transit", "identifier.not_a_uri"),
        ("", "identifier.not_a_uri"),
        ("urn:acme:" + "a" * 600, "identifier.not_a_uri"),
    ],
)
def test_rejects_unknown_terms(text: str, code: str) -> None:
    with pytest.raises(InvalidMessage) as caught:
        BIZ_STEPS.normalize(text, "/bizStep")
    assert (caught.value.code, caught.value.field) == (code, "/bizStep")
