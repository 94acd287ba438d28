"""The gateway, which runs inside a member's node and acts with that organization's keys."""
