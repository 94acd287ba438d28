"""What a gateway does because its member has replicas (docs/replicas.md)."""
