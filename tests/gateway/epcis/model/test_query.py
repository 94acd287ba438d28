"""Tests the parser for EPCIS queries."""

import json
from decimal import Decimal
from typing import Any

import pytest

from chain.exact_json import parse
from gateway.epcis.model.criteria import Compared, Exists, Matching, OneOf, Within
from gateway.epcis.model.facets import facets_of
from gateway.epcis.model.names import STANDARD_PREFIXES
from gateway.epcis.model.query import (
    PARAMETERS,
    PER_PAGE_DEFAULT,
    PER_PAGE_MAX,
    VALUES_MAX,
    Query,
    QueryContext,
    Times,
    from_document,
    from_url,
)
from gateway.epcis.problem import EpcisProblem

QUERY_CONTEXT = QueryContext(2026, {**STANDARD_PREFIXES, "own": "https://example.org/own/"})


def parse_query(*pairs: tuple[str, str]) -> Query:
    return from_url(pairs, QUERY_CONTEXT)


def criterion_for(name: str, text: str) -> Any:
    (criterion,) = parse_query((name, text)).criteria
    return criterion


def test_normalizes_terms() -> None:
    for text in (
        "shipping",
        "urn:epcglobal:cbv:bizstep:shipping",
        "https://ref.gs1.org/cbv/BizStep-shipping",
        "cbv:BizStep-shipping",
    ):
        assert criterion_for("EQ_bizStep", text) == OneOf(("bizStep",), frozenset({"shipping"}))
    assert criterion_for("EQ_bizStep", "own:weighing").values == {
        "https://example.org/own/weighing"
    }
    assert criterion_for("EQ_disposition", "in_transit|cbv:Disp-damaged").values == {
        "in_transit",
        "damaged",
    }
    assert criterion_for("EQ_type", "gs1:Temperature").values == {"Temperature"}
    assert criterion_for("EQ_bizTransaction_urn:epcglobal:cbv:btt:po", "urn:own:1").facets == (
        "bizTransaction_po",
    )


def test_normalizes_identifiers() -> None:
    for text in (
        "urn:epc:id:sgtin:9521141.001234.2017",
        "https://id.gs1.org/01/09521141012345/21/2017",
        "https://shop.example/01/09521141012345/10/L7/21/2017?17=271231",
        "01/09521141012345/21/2017",
        "(01)09521141012345(21)2017",
        "]d201095211410123452120170000".replace("20170000", "2017"),
    ):
        assert criterion_for("MATCH_epc", text).values == {"01/09521141012345/21/2017"}, text
    assert criterion_for("EQ_readPoint", "urn:epc:id:sgln:9521141.00001.0").values == {
        "414/9521141000014"
    }
    assert criterion_for("EQ_deviceID", "urn:own:probe").values == {"urn:own:probe"}


def test_parses_epc_patterns() -> None:
    product = criterion_for("MATCH_epc", "urn:epc:idpat:sgtin:9521141.001234.*")
    assert isinstance(product, Matching)
    (pattern,) = product.patterns
    assert pattern.product == "01/09521141012345"
    assert pattern.expression.match("01/09521141012345/21/1")
    assert not pattern.expression.match("01/095211410123451/21/1")
    company = criterion_for("MATCH_anyEPC", "urn:epc:idpat:sgtin:9521141.*.*").patterns[0]
    assert company.product is None
    assert company.expression.match("01/09521141012345/21/1")
    assert company.expression.match("01/19521141012342/21/1")
    assert not company.expression.match("01/09521140000000/21/1")
    everything = criterion_for("MATCH_epc", "urn:epc:idpat:sscc:*.*").patterns[0]
    assert everything.expression.match("00/095211410123456789")
    # In a class query, a wildcard serial number names the class itself.
    assert criterion_for("MATCH_epcClass", "urn:epc:idpat:sgtin:9521141.001234.*") == OneOf(
        ("epcClass",), frozenset({"01/09521141012345"})
    )


@pytest.mark.parametrize("scheme", ["grai", "gdti", "sgln"])
def test_wildcard_serial_number_finds_the_items_of_one_key(scheme: str) -> None:
    criterion = criterion_for("MATCH_epc", f"urn:epc:idpat:{scheme}:9521141.12345.*")
    ours, other = (
        facets_of({"epcList": [f"urn:epc:id:{scheme}:9521141.{reference}.400"]})
        for reference in (12345, 12346)
    )
    assert criterion.met(ours)
    assert not criterion.terms.isdisjoint(ours.pairs())
    assert not criterion.met(other)


def test_parses_times_and_numbers() -> None:
    query = parse_query(
        ("GE_eventTime", "2026-05-06T07:08:09.123Z"),
        ("LT_eventTime", "2026-05-06T09:08:09.123 02:00"),
        ("GE_recordTime", "2026-05-06T07:08:09Z"),
    )
    assert query.event_times == Times(1778051289123, 1778051289123)
    assert query.record_times == Times(1778051289000, None)
    assert not query.event_times.contains(1778051289123)
    assert criterion_for("GE_value_CEL", "-20.5") == Compared(
        "value_CEL", "GE", (Decimal("-20.5"),), timed=False
    )
    assert criterion_for("EQ_quantity", "1|2").bounds == (Decimal(1), Decimal(2))
    assert criterion_for("LT_quantity_KGM", "1e3").bounds == (Decimal(1000),)
    assert criterion_for("GE_errorDeclaration_Time", "2026-05-06T07:08:09Z").timed
    assert criterion_for("GE_time", "2026-05-06T07:08:09Z").facet == "time"


def test_parses_user_defined_fields() -> None:
    assert criterion_for("EQ_own:note", "a|b") == OneOf(
        ("/top/https://example.org/own#note",), frozenset({"a", "b"})
    )
    assert criterion_for("EQ_https://example.org/own/#note", "a").facets == (
        "/top/https://example.org/own#note",
    )
    assert criterion_for("EXISTS_INNER_ILMD_own:note", "") == Exists(
        "ILMD/inner/https://example.org/own#note"
    )
    assert criterion_for("GT_own:weight", "3").bounds == (Decimal(3),)
    assert criterion_for("GE_ILMD_own:made", "2026-05-06T07:08:09Z").timed
    assert criterion_for("EQ_SENSORREPORT_own:x", "a").facets == (
        "SENSORREPORT/top/https://example.org/own#x",
    )
    assert criterion_for("EQ_INNER_ERROR_DECLARATION_own:x", "a").facets == (
        "ERROR_DECLARATION/inner/https://example.org/own#x",
    )
    number = criterion_for("EQ_own:weight", "3")
    assert {type(each) for each in number.among} == {OneOf, Compared}
    assert criterion_for("EQ_other:note", "a").facets == ("/top/other#note",)


def test_parses_sublocation_queries() -> None:
    assert criterion_for("WD_readPoint", "urn:epc:id:sgln:9521141.00001.0") == Within(
        "readPoint", frozenset({"414/9521141000014"})
    )


def test_parses_order_limits_and_pagination() -> None:
    query = parse_query(
        ("orderBy", "eventTime"),
        ("orderDirection", "ASC"),
        ("eventCountLimit", "7"),
        ("perPage", "100000"),
        ("nextPageToken", "abc"),
    )
    assert (query.order_by, query.descending, query.limit) == ("eventTime", False, 7)
    assert (query.per_page, query.token) == (PER_PAGE_MAX, "abc")
    assert parse_query().per_page == PER_PAGE_DEFAULT
    assert parse_query(("orderBy", "own:rank")).order_by == "/top/https://example.org/own#rank"
    assert parse_query(("maxEventCount", "3")).max_event_count == 3


@pytest.mark.parametrize("name", PARAMETERS)
def test_accepts_every_standard_parameter(name: str) -> None:
    values = {
        "eventType": "ObjectEvent",
        "EQ_action": "ADD",
        "EQ_booleanValue": "true",
        "EQ_hexBinaryValue": "0aF",
        "orderBy": "recordTime",
        "orderDirection": "ASC",
        "eventCountLimit": "1",
        "maxEventCount": "1",
        "perPage": "1",
    }
    timed = name.endswith("Time") or name in {"GE_time", "LT_time"}
    text = values.get(name, "2026-05-06T07:08:09Z" if timed and name != "orderBy" else "urn:own:1")
    assert isinstance(parse_query((name, text)), Query)


SECRET = "blood-of-anna"
ANY_TEXT = {"EQ_stringValue", "nextPageToken", *(each for each in PARAMETERS if "EXISTS" in each)}
"""Parameters that accept any text. Tokens are validated when the page is looked up."""


@pytest.mark.parametrize("name", sorted({*PARAMETERS, "EQ_source_location"} - ANY_TEXT))
def test_rejects_a_value_that_no_event_can_have(name: str) -> None:
    """Otherwise a typo would look like an empty result."""
    with pytest.raises(EpcisProblem) as refused:
        parse_query((name, SECRET))
    assert (refused.value.status, refused.value.code) == (400, "epcis.wrong_value")


@pytest.mark.parametrize(
    ("name", "text"),
    [
        ("MATCH_epc", "01/09521141012345"),
        ("MATCH_anyEPC", "(01)09521141012345(10)L7"),
        ("MATCH_parentID", "urn:epc:class:lgtin:9521141.001234.L7"),
        ("MATCH_epc", "01/09521141012346/21/2017"),
        ("MATCH_epcClass", "01/09521141012345/21/2017"),
        ("MATCH_anyEPCClass", "urn:epc:idpat:sscc:9521141.*"),
        ("MATCH_inputEPCClass", "00/095211411234567892"),
        ("EQ_bizStep", "recieving"),
        ("EQ_disposition", "cbv:Disp-broken"),
        ("EQ_source_owner", "urn:own:1"),
        ("EQ_quantity_KILO", "1"),
    ],
)
def test_rejects_a_term_or_identifier_of_the_wrong_kind(name: str, text: str) -> None:
    with pytest.raises(EpcisProblem) as refused:
        parse_query((name, text))
    assert refused.value.status == 400


@pytest.mark.parametrize(
    ("name", "text", "valid_form"),
    [
        ("MATCH_epc", "urn:epc:id:sgtin:9521141.001234.*", "urn:epc:idpat:"),
        ("MATCH_anyEPC", "urn:epc:id:sgtin:9521141.*.*", "urn:epc:idpat:"),
        ("MATCH_parentID", "URN:EPC:ID:sgtin:9521141.001234.A*", "urn:epc:idpat:"),
        ("EQ_readPoint", "urn:epc:id:sgln:9521141.00001.*", "urn:epc:idpat:"),
        ("EQ_bizStep", "cbv:shipping", "cbv:BizStep-"),
        ("EQ_bizStep", "receiving|https://ref.gs1.org/cbv/shipping", "cbv:BizStep-"),
        ("EQ_bizStep", "urn:epcglobal:cbv:disp:in_transit", "cbv:BizStep-"),
        ("EQ_disposition", "cbv:in_transit", "cbv:Disp-"),
    ],
)
def test_names_the_valid_form_of_a_misspelled_value(name: str, text: str, valid_form: str) -> None:
    with pytest.raises(EpcisProblem) as refused:
        parse_query((name, text))
    assert refused.value.status == 400
    assert valid_form in refused.value.cause


def test_a_link_names_a_serial_number_with_an_asterisk() -> None:
    assert criterion_for("MATCH_epc", "https://id.gs1.org/01/09521141012345/21/A*")


@pytest.mark.parametrize(
    "pairs",
    [
        [(SECRET, SECRET)],
        [("EQ_", SECRET)],
        [("EQ_nonsense", SECRET)],
        [("MATCH_nothing", SECRET)],
        [("EQ_value", SECRET)],
        [("GE_value_CEL", SECRET)],
        [("GE_value_CEL", "1|2")],
        [("GE_value_toolong", "1")],
        [("GE_quantity", "1e9999")],
        [("GE_quantity", "NaN")],
        [("GE_eventTime", SECRET)],
        [("GE_eventTime", "2026-05-06")],
        [("GE_eventTime", "2026-05-06T07:08:09")],
        [("GE_eventTime", "2026-13-06T07:08:09Z")],
        [("LE_eventTime", "2026-05-06T07:08:09Z")],
        [("EQ_action", SECRET)],
        [("eventType", SECRET)],
        [("EQ_booleanValue", SECRET)],
        [("orderBy", SECRET)],
        [("orderDirection", SECRET)],
        [("eventCountLimit", "0")],
        [("eventCountLimit", "-1")],
        [("eventCountLimit", "1.5")],
        [("eventCountLimit", "9" * 30)],
        [("eventCountLimit", "٣")],
        [("maxEventCount", "")],
        [("eventCountLimit", "1"), ("maxEventCount", "1")],
        [("perPage", SECRET)],
        [("EQ_bizStep", "shipping"), ("EQ_bizStep", "storing")],
        [("MATCH_epc", "urn:epc:idpat:sgtin:*.001234.*")],
        [("MATCH_epc", "urn:epc:idpat:sgtin:12.*.*")],
        [("MATCH_epc", "urn:epc:idpat:usdod:CAGE.*")],
        [("MATCH_epc", "urn:epc:idpat:sgtin:9521141.1.*")],
        [("EQ_bizStep", "x" * 600)],
        [("HASATTR_own:x", "a")],
        *([[(f"EQ_own:f{number}", "a") for number in range(65)]]),
    ],
)
def test_rejects_invalid_parameters_without_echoing_them(pairs: list[tuple[str, str]]) -> None:
    with pytest.raises(EpcisProblem) as refused:
        from_url(pairs, QUERY_CONTEXT)
    problem = refused.value
    assert (problem.status, problem.exception) == (400, "QueryParameterException")
    assert problem.field == "query" or problem.field.startswith("query[")
    assert SECRET not in json.dumps(problem.document())


def test_rejects_too_many_values() -> None:
    with pytest.raises(EpcisProblem) as refused:
        parse_query(("EQ_bizStep", "|".join(["shipping"] * (VALUES_MAX + 1))))
    assert (refused.value.status, refused.value.exception) == (413, "QueryTooComplexException")


def from_json(text: str) -> Query:
    document = parse(text.encode())
    assert isinstance(document, dict)
    return from_document(document, QueryContext(2026))


def test_json_query_equals_url_query() -> None:
    query = from_json(
        """{"@context": [{"own": "https://example.org/own/"}], "eventType": ["ObjectEvent"],
        "EQ_bizStep": ["shipping", "cbv:BizStep-storing"], "GE_value_CEL": 2.50,
        "EXISTS_own:note": null, "EQ_own:weight": [3, "4"], "EQ_booleanValue": true,
        "GE_eventTime": "2026-05-06T07:08:09Z", "eventCountLimit": 5}"""
    )
    assert query == parse_query(
        ("eventType", "ObjectEvent"),
        ("EQ_bizStep", "shipping|storing"),
        ("GE_value_CEL", "2.50"),
        ("EXISTS_own:note", ""),
        ("EQ_own:weight", "3|4"),
        ("EQ_booleanValue", "true"),
        ("GE_eventTime", "2026-05-06T07:08:09Z"),
        ("eventCountLimit", "5"),
    )


@pytest.mark.parametrize(
    "text",
    [
        '{"blood-of-anna": 1}',
        '{"EQ_bizStep": {"a": 1}}',
        '{"EQ_bizStep": [["shipping"]]}',
        '{"GE_eventTime": 5}',
        '{"perPage": 5}',
        '{"nextPageToken": "a"}',
    ],
)
def test_rejects_an_invalid_json_query(text: str) -> None:
    with pytest.raises(EpcisProblem) as refused:
        from_json(text)
    assert refused.value.field.startswith("query")
    assert SECRET not in json.dumps(refused.value.document())
