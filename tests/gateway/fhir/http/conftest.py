"""The fixtures of the gateway's HTTP tests, which the FHIR tests share."""

from tests.gateway.http.conftest import harness, no_unexpected_errors, tmp_path

__all__ = ["harness", "no_unexpected_errors", "tmp_path"]
