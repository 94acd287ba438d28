"""EPCIS events in the gateway: captured, indexed, queried, and sent to subscribers."""
