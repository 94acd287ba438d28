"""The gateway's EPCIS 2.0 repository, apart from its HTTP routes."""
