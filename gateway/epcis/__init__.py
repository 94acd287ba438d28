"""The EPCIS 2.0 gateway: event model, capture and query service, and HTTP interface."""
