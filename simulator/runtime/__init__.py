"""Simulated clocks, disks, networks and machines."""
