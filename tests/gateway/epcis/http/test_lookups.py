"""Tests event queries by every parameter, with pagination, and through the top-level lists."""

from collections.abc import AsyncIterator

import pytest
import pytest_asyncio

from gateway.epcis.service.supply import EpcisSettings
from supply.epcis.events import EventType
from supply.epcis.vocabulary import BIZ_STEPS, DISPOSITIONS
from tests.gateway.epcis.epcis_client import (
    AS_SENT,
    NAMESPACE,
    EpcisClient,
    capture_samples,
    encoded,
    epc,
    event_id,
    events_in,
    members_in,
    next_link,
    problem,
)
from tests.gateway.harness import Hospitals
from tests.gateway.http.harness import served

SECRET = "blood-of-anna"
pytestmark = pytest.mark.asyncio(loop_scope="module")


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def client(tmp_path_factory: pytest.TempPathFactory) -> AsyncIterator[EpcisClient]:
    """A client for hospital A with three sample events, shared by these read-only tests."""
    recording = EpcisSettings(binding=False)
    async with served(Hospitals(), tmp_path_factory.mktemp("lookups"), epcis=recording) as harness:
        yield await capture_samples(harness)


@pytest.mark.parametrize(
    ("query", "found"),
    [
        ("", [1, 2, 3]),
        ("eventType=ObjectEvent", [1, 3]),
        ("eventType=AggregationEvent|ObjectEvent", [1, 2, 3]),
        ("EQ_action=ADD", [2, 3]),
        ("EQ_bizStep=cbv:BizStep-packing|storing", [2, 3]),
        ("EQ_disposition=in_transit", [1]),
        ("EQ_persistentDisposition_set=completeness_verified", [2]),
        ("EQ_readPoint=https://id.gs1.org/414/9521141000014", [1]),
        ("EQ_bizLocation=urn:epc:id:sgln:9521141.00001.A7", [1]),
        ("EQ_bizLocation=urn:epc:id:sgln:9521141.00001.0", []),
        ("WD_bizLocation=urn:epc:id:sgln:9521141.00001.0", [1]),
        ("EQ_bizTransaction_po=urn:own:po:1", [1]),
        ("EQ_bizTransaction_inv=urn:own:po:1", []),
        ("EQ_source_owning_party=417/9521141000014", [1]),
        ("MATCH_epc=(01)09521141012345(21)1", [1]),
        ("MATCH_epc=urn:epc:id:sgtin:9521141.001234.2", [2]),
        ("MATCH_parentID=00/095211411234567892", [2]),
        ("MATCH_anyEPC=urn:epc:id:sscc:9521141.0123456789|urn:own:nothing", [2]),
        ("MATCH_epc=urn:epc:idpat:sgtin:9521141.001234.*", [1, 2, 3]),
        ("MATCH_epcClass=https://id.gs1.org/01/09521141012345/10/L7", [2]),
        ("MATCH_anyEPCClass=01/09521141012345/10/L7", [2]),
        ("GE_quantity=12&LT_quantity=13", [2]),
        ("GT_quantity_KGM=12", []),
        ("EQ_quantity_KGM=12", [2]),
        ("EQ_own:note=fragile", [1]),
        ("EXISTS_own:rank=", [1, 2]),
        ("GE_own:rank=2", [1]),
        ("EQ_ILMD_own:grade=A", [3]),
        ("EXISTS_sensorElementList=1", [3]),
        ("GE_value_CEL=5.5&EQ_type=Temperature", [3]),
        ("GT_value_CEL=5.5", []),
        ("EQ_deviceID=https://id.gs1.org/8004/9521141probe", [3]),
        ("GE_time=2023-11-14T09:00:00Z", [3]),
        ("EXISTS_errorDeclaration=1", []),
        ("GE_errorDeclarationTime=2020-01-01T00:00:00Z", []),
        ("LT_errorDeclaration_Time=2100-01-01T00:00:00Z", []),
        ("EQ_eventID=urn:uuid:00000000-0000-4000-8000-000000000002", [2]),
        ("GE_eventTime=2023-11-14T10:02:00Z", [2, 3]),
        ("LT_eventTime=2023-11-14T10:02:00%2B00:00", [1]),
        ("LT_recordTime=2000-01-01T00:00:00Z", []),
        ("orderBy=eventTime", [3, 2, 1]),
        ("orderBy=eventTime&orderDirection=ASC&eventCountLimit=2", [1, 2]),
        ("orderBy=recordTime&orderDirection=ASC", [1, 2, 3]),
        ("orderBy=own:rank&orderDirection=ASC", [3, 2, 1]),
        ("orderBy=own:rank&eventCountLimit=1", [1]),
        ("maxEventCount=3", [1, 2, 3]),
    ],
)
async def test_query_finds_the_matching_events(
    client: EpcisClient, query: str, found: list[int]
) -> None:
    headers = {"GS1-Extensions": f"own={NAMESPACE}"}
    for pages in ("", "perPage=1"):
        numbers, link = [], f"/events?{'&'.join(filter(None, (query, pages)))}"
        while link is not None:
            reply = await client.get(link, headers=headers)
            assert reply.status == 200, reply.body
            page = events_in(reply)
            assert not pages or len(page) <= 1
            numbers += [int(each["eventID"][-3:]) for each in page]
            link = next_link(reply)  # type: ignore[assignment]
        assert numbers == found, (query, pages)


async def test_max_event_count_is_enforced(client: EpcisClient) -> None:
    reply = await client.get("/events?maxEventCount=2")
    assert (reply.status, problem(reply)["type"]) == (413, "epcisException:QueryTooLargeException")


@pytest.mark.parametrize(
    "query",
    [
        f"{SECRET}=1",
        f"EQ_action={SECRET}",
        f"nextPageToken={SECRET}",
        "perPage=0",
        "EQ_bizStep=shipping&EQ_bizStep=storing",
    ],
)
async def test_invalid_query_is_not_echoed(client: EpcisClient, query: str) -> None:
    reply = await client.get(f"/events?{query}")
    assert reply.status == 400
    found = problem(reply)
    assert found["type"] == "epcisException:QueryParameterException"
    assert found["field"].startswith("query")
    assert SECRET.encode() not in reply.body


async def test_page_token_is_bound_to_its_list(client: EpcisClient) -> None:
    link = next_link(await client.get("/events?perPage=1"))
    assert link is not None
    token = link.rpartition("nextPageToken=")[2]
    for path in (
        f"/events?EQ_action=ADD&nextPageToken={token}",
        f"/eventTypes/ObjectEvent/events?nextPageToken={token}",
        f"/bizSteps?nextPageToken={token}",
        f"/epcs?nextPageToken={token}",
        f"/events?nextPageToken={token[:-2]}AA",
        f"/events?nextPageToken={'A' * 2000}",
    ):
        refused = await client.get(path)
        assert refused.status == 400, path
        assert problem(refused)["type"] == "epcisException:QueryParameterException"
    assert (await client.get(f"/events?perPage=2&nextPageToken={token}")).status == 200


@pytest.mark.parametrize(
    ("path", "values"),
    [
        ("/eventTypes", sorted(each.value for each in EventType)),
        ("/bizSteps", sorted(BIZ_STEPS.words)),
        ("/dispositions", sorted(DISPOSITIONS.words)),
        ("/readPoints", ["urn:epc:id:sgln:9521141.00001.0"]),
        ("/bizLocations", ["https://id.gs1.org/414/9521141000014/254/A7"]),
        ("/epcs", [epc(1), "urn:epc:id:sscc:9521141.0123456789", epc(2), epc(3)]),
    ],
)
async def test_top_level_lists(client: EpcisClient, path: str, values: list[str]) -> None:
    """Each list has the standard entries and those that occur in events."""
    for page in (1, 100):
        found, link = [], f"{path}?perPage={page}"
        while link is not None:
            reply = await client.get(link, headers=AS_SENT)
            assert reply.status == 200
            members = members_in(reply)
            assert len(members) <= page
            found += members
            link = next_link(reply)  # type: ignore[assignment]
        assert found == values
    for value in values:
        one = f"{path}/{encoded(value)}"
        for asked in ("", "?perPage=10"):
            assert members_in(await client.get(one + asked)) == ["events"]
        assert (await client.get(f"{one}/events")).status == 200
    refused = await client.get(f"{path}/{encoded(values[0])}?nextPageToken=AAAA")
    assert (refused.status, problem(refused)["code"]) == (400, "epcis.wrong_token")


async def test_standard_terms_exist_without_events(
    client: EpcisClient,
) -> None:
    for path in ("/bizSteps/dispensing", "/dispositions/recalled", "/eventTypes/AssociationEvent"):
        assert events_in(await client.get(f"{path}/events")) == []
    for path, count in (("/bizSteps/packing", 1), ("/eventTypes/ObjectEvent", 2)):
        assert len(events_in(await client.get(f"{path}/events"))) == count


async def test_members_are_found_by_any_notation(client: EpcisClient) -> None:
    for path in (
        f"/epcs/{encoded('urn:epc:id:sgtin:9521141.001234.1')}/events",
        f"/epcs/{encoded('01/09521141012345/21/1')}/events",
        f"/epcs/{encoded('(01)09521141012345(21)1')}/events",
        f"/readPoints/{encoded('https://id.gs1.org/414/9521141000014')}/events",
        f"/dispositions/{encoded('urn:epcglobal:cbv:disp:in_transit')}/events?EQ_action=OBSERVE",
    ):
        found = await client.get(path)
        assert [each["eventID"] for each in events_in(found)] == [event_id(1)], path
    found = await client.get(f"/epcs/{encoded(epc(1))}/events?EQ_action=ADD")
    assert events_in(found) == []


@pytest.mark.parametrize(
    "path",
    [
        f"/events/{SECRET}",
        f"/epcs/{SECRET}",
        f"/epcs/{SECRET}/events",
        f"/bizSteps/{SECRET}/events",
        f"/eventTypes/{SECRET}",
        f"/{SECRET}",
        f"/epcs/{SECRET}/{SECRET}",
    ],
)
async def test_unknown_resource_returns_404(client: EpcisClient, path: str) -> None:
    reply = await client.get(path)
    assert reply.status == 404
    assert problem(reply)["type"] == "epcisException:NoSuchNameException"
    assert SECRET.encode() not in reply.body


async def test_epcs_path_rejects_a_product_class(client: EpcisClient) -> None:
    for path in ("/epcs/01%2F09521141012345", "/epcs/01%2F09521141012345/events"):
        refused = await client.get(path)
        assert (refused.status, problem(refused)["code"]) == (400, "epcis.wrong_value")
        assert "MATCH_epcClass" in problem(refused)["fix"]


async def test_event_type_cannot_be_in_both_path_and_query(client: EpcisClient) -> None:
    reply = await client.get("/eventTypes/ObjectEvent/events?eventType=ObjectEvent")
    assert (reply.status, problem(reply)["type"]) == (
        400,
        "epcisException:QueryParameterException",
    )


async def test_identifiers_use_the_requested_format(client: EpcisClient) -> None:
    path = f"/events/{encoded(event_id(2))}"
    links = await client.get(path, headers={"GS1-EPC-Format": "Always_GS1_Digital_Link"})
    (found,) = events_in(links)
    assert links.headers["GS1-EPC-Format"] == "Always_GS1_Digital_Link"
    assert found["parentID"] == "https://id.gs1.org/00/095211411234567892"
    assert found["childQuantityList"][0]["epcClass"] == (
        "https://id.gs1.org/01/09521141012345/10/L7"
    )
    urns = await client.get(path, headers={"GS1-EPC-Format": "Always_EPC_URN"})
    (found,) = events_in(urns)
    # A link has no company prefix length, so it cannot become a URN.
    assert (found["parentID"], found["childEPCs"]) == (
        "urn:epc:id:sscc:9521141.0123456789",
        [epc(2)],
    )
    listed = await client.get("/readPoints", headers={"GS1-EPC-Format": "Always_GS1_Digital_Link"})
    assert members_in(listed) == ["https://id.gs1.org/414/9521141000014"]


async def test_default_format_is_digital_link(client: EpcisClient) -> None:
    path = f"/events/{encoded(event_id(2))}"
    reply = await client.get(path)
    assert reply.headers["GS1-EPC-Format"] == "Always_GS1_Digital_Link"
    assert events_in(reply)[0]["parentID"] == "https://id.gs1.org/00/095211411234567892"
    reply = await client.get(path, headers={"GS1-EPC-Format": "No_Preference"})
    assert reply.headers["GS1-EPC-Format"] == "Never_Translates"
    assert events_in(reply)[0]["parentID"] == "urn:epc:id:sscc:9521141.0123456789"
