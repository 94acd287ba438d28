"""Measures the cost of invariants on HL7's examples: `python -m tests.hl7.benchmark_invariants`."""

import json
import sys
from collections.abc import Callable
from functools import cache
from time import process_time
from unittest.mock import patch

import fhirpathpy
from fhirpathpy.models import models

from gateway.fhir.invariants import violations
from gateway.fhir.validation import parse_resource, validate
from tests.hl7.constraints import constraints, for_fhirpathpy
from tests.hl7.package import fetch, type_name


def main() -> None:
    package = fetch()
    ours = [parse_resource(raw) for raw in package.examples.values()]
    plain = [json.loads(raw) for raw in package.examples.values()]
    generated = [
        (type_name(path), found, path)
        for each in ours
        for path, found in package.objects(each["resourceType"], each)
        if path != "Narrative"
    ]
    interpreted = [
        (found, for_fhirpathpy(rule, path), {}, models["r4"])
        for each in plain
        for path, found in package.objects(each["resourceType"], each)
        for rule in constraints(package.element(path))
        if rule["key"] != "rng-2"  # fhirpathpy cannot compare these quantities
    ]

    def report(name: str, work: Callable[[], object]) -> None:
        work()  # warm up the caches
        began = process_time()
        work()
        sys.stdout.write(
            f"{name}: {(process_time() - began) * 1e3 / len(ours):.2f} ms a resource\n"
        )

    report("all of validation", lambda: [validate(each) for each in ours])
    report("invariants", lambda: [list(violations(*each)) for each in generated])
    with patch.object(fhirpathpy, "parse", cache(fhirpathpy.parse)):
        report("by fhirpathpy", lambda: [fhirpathpy.evaluate(*each) for each in interpreted])


if __name__ == "__main__":
    main()
