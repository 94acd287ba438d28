"""FHIR Subscriptions: searches that the gateway runs as the subscriber on each new record."""
