"""The fixtures of the gateway's HTTP tests, which the FHIR tests share."""

from tests.gateway.fhir.bundles.importer import importer
from tests.gateway.http.conftest import harness, no_unexpected_errors

__all__ = ["harness", "importer", "no_unexpected_errors"]
