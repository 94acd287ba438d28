"""The OpenAPI document is valid and complete."""

import json
import re
from typing import Any

from client import endpoints
from node.api.server.app import ROUTES
from tests.node.api.conftest import Node
from tests.support.openapi import KEYWORDS, TYPES, nested, schemas_in


async def test_document_is_openapi_3_1(node: Node) -> None:
    reply = await node.get("/openapi.json")
    document = reply.document
    assert document["openapi"].startswith("3.1.")
    assert set(document["info"]) >= {"title", "version"}
    names = [
        operation["operationId"]
        for operations in document["paths"].values()
        for operation in operations.values()
    ]
    assert len(set(names)) == len(names) == len(ROUTES)
    for path, operations in document["paths"].items():
        for operation in operations.values():
            named = {
                each["name"] for each in operation.get("parameters", []) if each["in"] == "path"
            }
            assert named == set(re.findall(r"{(\w+)}", path))
            assert operation["responses"]
            assert any(status.startswith(("2", "3")) for status in operation["responses"])
            assert all(answer["description"] for answer in operation["responses"].values())


async def test_schemas_are_valid_and_references_resolve(node: Node) -> None:
    document = (await node.get("/openapi.json")).document
    found = list(schemas_in(document["paths"]))
    found += [it for each in document["components"]["schemas"].values() for it in nested(each)]
    assert len(found) > 100
    for schema in found:
        assert set(schema) <= KEYWORDS, schema
        assert schema.get("type", "object") in TYPES
        if "pattern" in schema:
            re.compile(schema["pattern"])
        if "$ref" in schema:
            target: Any = document
            for step in schema["$ref"].removeprefix("#/").split("/"):
                target = target[step]


async def test_security_matches_the_access_rules(node: Node) -> None:
    document = (await node.get("/openapi.json")).document
    flows = document["components"]["securitySchemes"]["smart"]["flows"]
    scopes = set(flows["clientCredentials"]["scopes"])
    for route in ROUTES:
        operation = document["paths"][route.path][route.method.lower()]
        listed = {scope for each in operation["security"] for scope in each["smart"]}
        assert route.access is not None
        assert listed == set(route.access.scope_names())
        assert listed <= scopes


async def test_reference_page_has_no_scripts_or_external_resources(node: Node) -> None:
    reply = await node.get("/docs")
    page = reply.body.decode()
    assert "<script" not in page
    assert "http://" not in page
    assert "https://" not in page
    for route in ROUTES:
        assert route.path.replace("&", "&amp;") in page
    policy = reply.headers["Content-Security-Policy"]
    assert "default-src 'none'" in policy
    assert "unsafe" not in policy


async def test_document_is_deterministic(node: Node) -> None:
    first, second = [await node.get("/openapi.json") for _ in range(2)]
    assert first.body == second.body
    assert json.loads(first.body)


async def test_every_endpoint_refers_to_its_response_type(node: Node) -> None:
    paths = (await node.get("/openapi.json")).document["paths"]
    declared = [each for each in vars(endpoints).values() if isinstance(each, endpoints.Endpoint)]
    for of_gateway in (endpoints.WAITING, endpoints.REPLICAS):
        declared.remove(of_gateway)
    declared = [each for each in declared if not each.path.startswith("/v1/gateway/")]
    declared = [each for each in declared if each.response != dict[str, Any]]
    assert len(declared) > 50
    for endpoint in declared:
        content = paths[endpoint.path]["get"]["responses"]["200"]["content"]
        assert set(content["application/json"]["schema"]) == {"$ref"}, endpoint.path
