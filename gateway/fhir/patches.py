"""Applies a patch to a resource (FHIR R4 §3.1.0.6).

The format is inferred from the JSON: an array is a JSON Patch (RFC 6902), a Parameters resource is
a FHIRPath Patch, and any other object is a JSON Merge Patch (RFC 7396), which fhirpy sends.
"""

from base64 import b64decode
from typing import Any, Final

import jsonpatch
import jsonpointer

from chain.exact_json import Value, canonical, parse
from gateway.fhir.fhirpath_patch import FhirPathPatch, malformed, not_applicable, too_costly
from gateway.fhir.names import Resource
from gateway.fhir.outcome import problem

JSON_PATCH: Final = "application/json-patch+json"
MERGE_PATCH: Final = "application/merge-patch+json"
OPERATIONS_MAX: Final = 256
COPIED_BYTES_MAX: Final = 65_536
"""The maximum number of bytes that a patch's `copy` operations may add, as each could double the
resource."""


def patch_in(resource: Resource) -> Value:
    """Extracts the patch from a bundle entry: Parameters, or a valid Binary with a JSON patch.

    Raises `FhirProblem` (400) for other resources, and `InvalidMessage` if the data is not JSON.
    """
    match resource:
        case {"resourceType": "Parameters"}:
            return resource
        case {"resourceType": "Binary", "contentType": str(media_type), "data": str(data)} if (
            media_type.partition(";")[0] in {JSON_PATCH, MERGE_PATCH}
        ):
            return parse(b64decode(data))
    raise malformed(f"expected Parameters, or a Binary of type {JSON_PATCH}")


def patched(resource: Resource, patch: Value) -> Resource:
    """Returns a patched, unvalidated copy of `resource`. Decimals keep their exact precision.

    Raises `FhirProblem`: 400 for a malformed patch, 409 if a `test` fails, 413 if it exceeds a
    limit, and 422 if it does not apply or changes the type or id. Raises `InvalidMessage` if the
    result exceeds the JSON limits.
    """
    try:
        result = _copy(_applied(_copy(resource), _copy(patch)))
    except RecursionError:
        raise too_costly("the patch nests values too deeply") from None
    if not isinstance(result, dict) or any(
        result.get(name) != resource.get(name) for name in ("resourceType", "id")
    ):
        raise not_applicable("a patch cannot change the resource's type or id")
    return result


def _copy(value: Value) -> Value:
    return parse(canonical(value))


def _applied(resource: Value, patch: Value) -> Value:
    assert isinstance(resource, dict), "a resource must be a JSON object"
    match patch:
        case list():
            return _json_patch(resource, _operations(patch))
        case dict() if patch.get("resourceType") == "Parameters":
            work = FhirPathPatch(resource)
            for operation in _operations(patch.get("parameter", [])):
                work.apply(operation)
            return resource
        case dict():
            return _merged(resource, patch)
    raise malformed("expected an array of operations, or an object")


def _operations(value: Value) -> list[Value]:
    if not isinstance(value, list):
        raise malformed("expected an array of operations")
    if len(value) > OPERATIONS_MAX:
        raise too_costly(f"a patch may have at most {OPERATIONS_MAX} operations")
    return value


def _json_patch(document: Any, operations: list[Any]) -> Value:
    """Applies a JSON Patch. Errors from the jsonpatch library are replaced with generic ones,
    because they quote the document."""
    bytes_left = COPIED_BYTES_MAX
    for number, operation in enumerate(operations):
        if not _is_operation(operation):
            raise malformed(f"operation {number} is not a valid RFC 6902 operation")
        try:
            if operation["op"] == "copy":
                bytes_left -= len(
                    canonical(jsonpointer.resolve_pointer(document, operation["from"]))
                )
                if bytes_left < 0:
                    raise too_costly(f"a patch may copy at most {COPIED_BYTES_MAX} bytes")
            document = jsonpatch.apply_patch(document, [operation], in_place=True)
        except jsonpatch.JsonPatchTestFailed:
            text = f"the test in operation {number} failed"
            raise problem(409, "patch.test_failed", text, fix="read the resource again") from None
        except (
            jsonpatch.JsonPatchException,
            jsonpointer.JsonPointerException,
            TypeError,
            ValueError,
        ):
            raise not_applicable(f"the path in operation {number} does not exist") from None
    result: Value = document
    return result


def _is_operation(value: Value) -> bool:
    match value:
        case (
            {"op": "add" | "replace" | "test", "path": str(), "value": _}
            | {"op": "move" | "copy", "path": str(), "from": str()}
            | {"op": "remove", "path": str()}
        ):
            return True
    return False


def _merged(target: Value, patch: Value) -> Value:
    if not isinstance(patch, dict):
        return patch
    members = target if isinstance(target, dict) else {}
    for name, value in patch.items():
        if value is None:
            members.pop(name, None)
        else:
            members[name] = _merged(members.get(name), value)
    return members
